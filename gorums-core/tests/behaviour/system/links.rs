//! Tests members in a `testing::Cluster`, with faults on the links between them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{BoundSystem, CallType, Configuration, Method, NodeId, Server, Service, SystemBuilder};
use tokio::time::{Instant, sleep};

use crate::common::{ECHO, MS, NOTE, OnConfiguration, OnNode, Test, Text, answering, number, spawn, text};

/// Calls all members, and returns the ids of those that reply within 100 ms.
const REACH: Method<Text, Text> = Method::prost("test.Reach.Reach", CallType::QuorumCall);

fn reach_service(nodes: Configuration) -> impl Service {
    answering(&REACH, nodes, |nodes, _, _| async move {
        let replies = nodes.quorum_call(&ECHO, text("")).timeout(100 * MS).send();
        let answered = replies.filter_map(async |reply| reply.result.ok().map(|reply| reply.number));
        let mut answered: Vec<_> = answered.collect().await;
        answered.sort_unstable();
        Ok(text(&format!("{answered:?}")))
    })
}

/// Starts members that serve [`REACH`]. Also returns their test services, which keep their records across a
/// restart.
async fn cluster(size: u32) -> (Cluster, Vec<Test>) {
    let tests: Vec<_> = (1..=u64::from(size)).map(Test::new).collect();
    let services = tests.clone();
    let services = move |member: BoundSystem| {
        let reach = reach_service(member.configuration().clone());
        let test = services[member.id().get() as usize - 1].clone();
        member.add_service(test).add_service(reach)
    };
    (Cluster::of_systems(size, services).await, tests)
}

/// Returns, for each member, the list of members that it can reach.
async fn reached(clients: &Configuration) -> Vec<String> {
    let mut reached = Vec::new();
    for node in clients {
        let result = node.rpc(&REACH, text("")).await;
        reached.push(result.map_or_else(|error| error.to_string(), |reply| reply.text));
    }
    reached
}

#[tokio::test(start_paused = true)]
async fn fault_between_two_members_does_not_affect_others() {
    let (mut cluster, _) = cluster(3).await;
    let client = cluster.configuration();
    assert_eq!(reached(&client).await, ["[1, 2, 3]"; 3]);

    cluster.between(2, 1).set_both(Traffic::Drop);
    assert_eq!(reached(&client).await, ["[1, 3]", "[2, 3]", "[1, 2, 3]"]);

    cluster.between(1, 2).set_both(Traffic::Forward);
    sleep(30_000 * MS).await;
    assert_eq!(reached(&client).await, ["[1, 2, 3]"; 3]);

    // A fault on a node isolates it from all others, regardless of which side opened the connection.
    cluster.faults(3).set_both(Traffic::Hold);
    let others = client.without([3]);
    assert_eq!(reached(&others).await, ["[1, 2]"; 2]);
    assert!(client.node(3).unwrap().rpc(&REACH, text("")).timeout(500 * MS).await.is_err());

    cluster.faults(3).set_both(Traffic::Forward);
    drop((client, others));
    cluster.finish().await;
}

/// Only traffic from the first member to the second is held, regardless of which side opened the connection.
#[tokio::test(start_paused = true)]
async fn fault_can_affect_one_direction_only() {
    let (cluster, tests) = cluster(2).await;
    for id in [1, 2] {
        cluster.system(id).wait_for_peers(|peers| peers.len() == 2).await.unwrap();
    }

    cluster.between(1, 2).set(Direction::ToServer, Traffic::Hold);
    let send_notes = async |from: u32, to: u32, note| {
        let system = cluster.system(from);
        for (nodes, note) in [(system.configuration(), note), (&system.peers(), note + 1)] {
            nodes.node(to).unwrap().unicast(&NOTE, number(note)).await.unwrap();
        }
        sleep(MS).await;
        let mut seen = tests[to as usize - 1].seen.numbers.lock().unwrap().clone();
        seen.sort_unstable();
        seen
    };

    assert_eq!(send_notes(2, 1, 10).await, [10, 11]);
    assert!(send_notes(1, 2, 20).await.is_empty());
    cluster.between(2, 1).set(Direction::ToClient, Traffic::Forward);
    assert_eq!(send_notes(1, 2, 30).await, [20, 21, 30, 31]);

    cluster.between(1, 2).set(Direction::ToServer, Traffic::Delay(40 * MS));
    for (id, other) in [(1, 2), (2, 1)] {
        let start = Instant::now();
        cluster.system(id).configuration().node(other).unwrap().rpc(&ECHO, text("x")).await.unwrap();
        assert!((40 * MS..50 * MS).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn killed_member_is_recreated_on_restart() {
    let (mut cluster, tests) = cluster(3).await;
    let client = cluster.configuration();
    assert_eq!(reached(&client).await, ["[1, 2, 3]"; 3]);

    let hangs = client.node(2).unwrap().rpc(&ECHO, text("hang")).send();
    while !tests[1].seen.texts.lock().unwrap().contains(&"hang".to_owned()) {
        sleep(MS).await;
    }
    cluster.kill(2).await;
    assert!(hangs.await.is_err());
    assert_eq!(reached(&client.without([2])).await, ["[1, 3]"; 2]);

    cluster.start(2).await;
    cluster.system(2).wait_for_peers(|peers| peers.len() == 3).await.unwrap();
    sleep(10_000 * MS).await;
    assert_eq!(reached(&client).await, ["[1, 2, 3]"; 3]);

    cluster.stop(1).await;
    assert!(cluster.server(1).is_none());
    drop(client);
    cluster.finish().await;
}

/// Breaks and restores links between members, and returns a timestamped log of the resulting events.
async fn event_log() -> Vec<(Duration, String)> {
    let log = Arc::new(Mutex::new(Vec::new()));
    let start = Instant::now();
    let options = |_: NodeId, builder: SystemBuilder| {
        let server = Server::builder().keepalive(300 * MS, 300 * MS);
        let configuration = Configuration::builder().keepalive(300 * MS, 300 * MS).timeout(200 * MS);
        builder.server(server).configuration(configuration)
    };

    let shared_log = log.clone();
    let services = move |member: BoundSystem| {
        let id = member.id();
        let log = shared_log.clone();
        let changes = member.configuration().iter().map(|node| {
            let other = node.id();
            node.states().map(move |state| format!("{id} finds {other} {state:?}"))
        });
        let mut changes = futures_util::stream::select_all(changes);
        spawn(async move {
            while let Some(change) = changes.next().await {
                log.lock().unwrap().push((start.elapsed(), change));
            }
        });
        let reach = reach_service(member.configuration().clone());
        member.add_service(Test::new(id.get().into())).add_service(reach)
    };

    let mut cluster = Cluster::of_systems_with(4, options, services).await;
    let client = cluster.configuration();

    for round in 0..12_u32 {
        let one = round % 4 + 1;
        let other = (round + 1 + round / 4) % 4 + 1;
        cluster.between(one, other).set_both(Traffic::Drop);
        sleep(1_000 * MS).await;
        let reached = reached(&client).await.join(" ");
        log.lock().unwrap().push((start.elapsed(), reached));
        cluster.between(one, other).set_both(Traffic::Forward);
    }

    drop(client);
    for id in 1..=4 {
        cluster.stop(id).await;
    }
    log.lock().unwrap().clone()
}

#[test]
fn in_memory_cluster_is_deterministic() {
    let run = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(event_log())
    };

    let first = run();
    assert!(first.iter().filter(|(_, event)| event.contains("Unreachable")).count() > 20, "{first:#?}");
    for _ in 0..5 {
        assert_eq!(first, run());
    }
}
