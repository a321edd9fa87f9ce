//! Tests an isolated leader: how soon it notices, what happens to its routines, and what its callers see.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{MS, SECOND, metric, report};
use gorums::testing::Traffic;
use gorums::{Configuration, Next, ServerCall};
use raft::proto::{Ballot, GetRequest, LogId, PeerNodeClient, Put, VoteRequest};
use raft::testing::{Cluster, Links};
use raft::{Consistency, Error, Leadership, Write};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};

fn get(key: &'static str) -> GetRequest {
    GetRequest { key: key.into(), consistency: Consistency::Linearizable.into(), ..GetRequest::default() }
}

/// Sends an `ended` event when a routine is dropped.
struct EndGuard(mpsc::UnboundedSender<(Instant, &'static str)>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        let _ = self.0.send((Instant::now(), "ended"));
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_becomes_unconfirmed_and_cancels_routines_within_two_seconds() {
    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;

    let (sender, mut events) = mpsc::unbounded_channel();
    for node in cluster.nodes() {
        let sender = sender.clone();
        node.on_leadership("test", move |context| {
            let sender = sender.clone();
            async move {
                assert!(context.is_current());
                let _ = sender.send((Instant::now(), "started"));
                let _guard = EndGuard(sender);
                std::future::pending::<()>().await;
            }
        });
    }

    assert_eq!(events.recv().await.unwrap().1, "started");
    sleep(5 * SECOND).await;
    assert!(events.is_empty(), "the routine should keep running while its node leads");

    let cut = Instant::now();
    for other in (1..=3).filter(|other| *other != leader) {
        cluster.links().set_around(other, Traffic::Drop);
    }

    let mut leadership = cluster.node(leader).leadership();
    let lost = timeout(10 * SECOND, leadership.wait_for(|state| !state.is_leading()));
    let state = lost.await.expect("the loss of leadership was not noticed").unwrap().clone();
    let noticed = cut.elapsed();
    assert!(matches!(state, Leadership::Unconfirmed { .. }), "{state:?}");
    // The leader may notice early, because its last acknowledgement may predate the cut by one heartbeat
    // interval plus the reply's latency.
    assert!((800 * MS..=2 * SECOND).contains(&noticed), "{noticed:?}");

    let (at, event) = timeout(10 * SECOND, events.recv()).await.expect("the routine did not end").unwrap();
    assert_eq!(event, "ended");
    assert!((800 * MS..=2 * SECOND).contains(&(at - cut)), "{:?}", at - cut);

    assert!(!cluster.node(leader).is_ready());
    let read = cluster.node(leader).linearize(Consistency::Lease, Some(Instant::now() + MS)).await;
    assert!(matches!(read, Err(Error::Unconfirmed)), "the lease should have expired too: {read:?}");

    for id in 1..=3 {
        cluster.links().set_around(id, Traffic::Forward);
    }
    let next = timeout(10 * SECOND, events.recv()).await.unwrap().unwrap();
    assert_eq!(next.1, "started", "the routine should start on the next leader");
    cluster.finish().await;
}

/// The leader's lease may still depend on an acknowledgement that the follower sent before its restart.
#[tokio::test(start_paused = true)]
async fn restarted_follower_withholds_its_vote_for_two_election_timeouts() {
    let mut cluster = Cluster::builder(3).start().await;
    let follower = cluster.follower().await;
    let term = cluster.node(follower).status().term + 1;

    cluster.stop(follower).await;
    let stopped = Instant::now();
    cluster.start(follower).await;
    cluster.links().set_around(follower, Traffic::Drop);
    sleep(10 * MS).await;

    let nodes = Configuration::builder().connector(cluster.links().from(0)).nodes([Links::address(follower)]);
    let nodes = nodes.connect_lazy().unwrap();
    let request = VoteRequest {
        candidate: Some(Ballot { term, node: 3, committed: false }),
        last: Some(LogId { term, index: 100 }),
        ..VoteRequest::default()
    };

    while !nodes.nodes()[0].request_vote(request).await.is_ok_and(|reply| reply.granted) {
        assert!(stopped.elapsed() < 2_100 * MS, "the node has not voted");
        sleep(10 * MS).await;
    }
    assert!(stopped.elapsed() >= 2 * SECOND, "the node voted after {:?}", stopped.elapsed());
    cluster.finish().await;
}

/// A voter answers only after it has synced its vote, and even a late vote can save an election.
#[tokio::test(start_paused = true)]
async fn candidate_waits_an_election_timeout_for_votes() {
    let recorded: Arc<Mutex<Vec<Duration>>> = Arc::default();
    let log = recorded.clone();
    let cluster = Cluster::builder(3).server(move |_, server| {
        let log = log.clone();
        server.interceptor(move |call: ServerCall, next: Next| {
            if call.method() == "raft.Peer.RequestVote" {
                log.lock().unwrap().push(call.context().remaining().unwrap());
            }
            next.run(call)
        })
    });

    cluster.start().await.finish().await;

    let recorded = recorded.lock().unwrap();
    assert!(!recorded.is_empty());
    assert!(recorded.iter().all(|remaining| *remaining > 900 * MS), "{recorded:?}");
}

#[tokio::test(start_paused = true)]
async fn panicking_routine_restarts_with_backoff() {
    let cluster = Cluster::builder(1).start().await;
    let (sender, mut events) = mpsc::unbounded_channel();
    cluster.node(1).on_leadership("clumsy", move |_| {
        let sender = sender.clone();
        async move {
            let _ = sender.send(Instant::now());
            panic!("intentional panic");
        }
    });

    let first = events.recv().await.unwrap();
    let restarts = [events.recv().await.unwrap() - first, events.recv().await.unwrap() - first];
    assert!(restarts[0] >= 100 * MS, "{restarts:?}");
    assert!(restarts[1] >= 300 * MS, "{restarts:?}");
    cluster.finish().await;
}

/// Sends 200 gets per second, without deadlines, to a leader that cannot reach a quorum.
#[tokio::test(start_paused = true)]
async fn gets_on_leader_without_quorum_fail_after_five_seconds_and_do_not_leak() {
    const RATE: u32 = 200;
    const LIMIT: Duration = Duration::from_secs(5);

    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    node.write(Write::new(Put { key: "k".into(), value: "v".into() }), None).await.unwrap();

    for other in (1..=3).filter(|other| *other != leader) {
        cluster.links().set_around(other, Traffic::Drop);
    }
    node.leadership().wait_for(|state| !state.is_leading()).await.unwrap();

    let mut gets = JoinSet::new();
    let mut ticks = interval(SECOND / RATE);
    let mut most_waiting = 0;
    for _ in 0..30 * RATE {
        ticks.tick().await;
        let caller = node.clone();
        gets.spawn(async move {
            let started = Instant::now();
            (caller.get(get("k"), None).await, started.elapsed())
        });
        most_waiting = most_waiting.max(node.waiting());
    }

    while let Some(ended) = gets.join_next().await {
        let (result, took) = ended.unwrap();
        assert!(matches!(result, Err(Error::Unconfirmed)), "{result:?}");
        assert!((LIMIT..LIMIT + 200 * MS).contains(&took), "{took:?}");
    }

    let bound = RATE as usize * LIMIT.as_secs() as usize * 11 / 10;
    assert!((RATE as usize * 4..=bound).contains(&most_waiting), "{most_waiting} calls waited concurrently");

    for id in 1..=3 {
        cluster.links().set_around(id, Traffic::Forward);
    }
    sleep(5 * SECOND).await;

    assert_eq!(node.waiting(), 0);
    assert_eq!(metric(&node, "raft_waiting_reads"), 0);
    assert_eq!(metric(&node, "raft_queued_writes"), 0);
    assert!(node.is_ready(), "{:?}", node.status());
    cluster.client().get("k", Consistency::Linearizable).await.unwrap();
    cluster.finish().await;
}

/// Calls a follower, which forwards the calls to a leader that cannot reach a quorum.
#[tokio::test(start_paused = true)]
async fn forwarded_calls_propagate_and_honor_deadlines() {
    let recorded: Arc<Mutex<Vec<(u32, Duration)>>> = Arc::default();
    let log = recorded.clone();
    let cluster = Cluster::builder(3)
        .options(|mut options| {
            // Prevent a new election during the test.
            options.election_timeout = 20 * SECOND;
            options
        })
        .server(move |id, server| {
            let log = log.clone();
            server.interceptor(move |call: ServerCall, next: Next| {
                if call.method() == "raft.Kv.Get" {
                    let remaining = call.context().remaining().unwrap();
                    log.lock().unwrap().push((id, remaining));
                }
                next.run(call)
            })
        })
        .start()
        .await;

    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.caught_up(follower).await;
    for other in (1..=3).filter(|other| *other != leader) {
        // Drop the leader's outgoing calls, but let calls to the leader through.
        cluster.links().link(leader, other).unwrap().set_both(Traffic::Drop);
    }

    let node = cluster.node(follower);
    for deadline in [SECOND, 2 * SECOND] {
        let earliest = deadline.checked_sub(200 * MS).unwrap();
        recorded.lock().unwrap().clear();
        let started = Instant::now();
        let error = node.get(get("k"), Some(started + deadline)).await.unwrap_err();
        let took = started.elapsed();

        assert!((earliest..=deadline + 200 * MS).contains(&took), "{took:?} of {deadline:?}: {error}");
        assert!(matches!(error, Error::Unconfirmed), "{error:?}");
        let recorded = recorded.lock().unwrap();
        assert!(
            matches!(recorded[..], [(id, remaining)] if id == leader && remaining <= deadline && remaining > earliest),
            "{recorded:?}"
        );
    }

    // Once its links are restored, the leader answers again.
    for other in 1..=3 {
        cluster.links().set_around(other, Traffic::Forward);
    }
    node.get(get("k"), None).await.unwrap();
    cluster.finish().await;
}

/// Three of five voters can reach each other, but the leader can reach only one of them. As long as that node
/// receives heartbeats, it will not vote for anyone else. The test covers both two-way and one-way cuts.
#[tokio::test(start_paused = true)]
async fn writes_resume_when_old_leader_reaches_only_one_node_of_majority() {
    for (name, to_leader, from_leader) in
        [("both ways", true, true), ("from the leader", false, true), ("to the leader", true, false)]
    {
        let cluster = Cluster::builder(5).start().await;
        let leader = cluster.leader().await;
        let others: Vec<_> = (1..=5).filter(|id| *id != leader).collect();
        let [_bridge, first, second, isolated] = others[..] else { unreachable!() };
        let client = cluster.client();
        client.put("k", "before").await.unwrap();

        let links = cluster.links();

        links.set_around(isolated, Traffic::Drop);
        for other in [first, second] {
            if from_leader {
                links.set_one_way(leader, other, Traffic::Drop);
            }
            if to_leader {
                links.set_one_way(other, leader, Traffic::Drop);
            }
        }

        let cut = Instant::now();
        while !matches!(timeout(SECOND / 2, client.put("k", "after")).await, Ok(Ok(_))) {
            assert!(cut.elapsed() < 60 * SECOND, "{name}: no write for a minute");
        }

        let gap = cut.elapsed();
        report("a leader that sees one of the majority", &format!("links cut {name}: no write for {gap:?}"));
        assert!(gap < 7 * SECOND, "{name}: no write for {gap:?}");
        cluster.finish().await;
    }
}

/// The leader keeps its quorum, but only one node can reach both the leader and the client.
#[tokio::test(start_paused = true)]
async fn client_sticks_to_the_only_node_that_can_forward() {
    let cluster = Cluster::builder(5).start().await;
    let leader = cluster.leader().await;
    let others: Vec<_> = (1..=5).filter(|id| *id != leader).collect();
    let [leader_side, _bridge, first, second] = others[..] else { unreachable!() };
    let client = cluster.client();
    client.put("k", "before").await.unwrap();

    // `Links` uses id 0 for all clients.
    let clients = 0;
    for far in [leader, leader_side] {
        for near in [clients, first, second] {
            cluster.links().set_one_way(far, near, Traffic::Drop);
            cluster.links().set_one_way(near, far, Traffic::Drop);
        }
    }

    let cut = Instant::now();
    while client.put("k", "found").await.is_err() {
        assert!(cut.elapsed() < 60 * SECOND, "no write for a minute");
    }

    let found = Instant::now();
    while found.elapsed() < 20 * SECOND {
        client.put("k", "after").await.unwrap();
        sleep(200 * MS).await;
    }
    assert_eq!(cluster.leader().await, leader);
    cluster.finish().await;
}

/// An isolated leader is still reachable by its clients, but can only return errors.
#[tokio::test(start_paused = true)]
async fn clients_abandon_leader_isolated_from_its_peers() {
    let cluster = Cluster::builder(3).start().await;
    let old = cluster.leader().await;
    let [reader, writer, operator, admin] = [(); 4].map(|()| cluster.client());

    for client in [&reader, &writer, &operator, &admin] {
        // Make sure that each client knows the leader.
        for _ in 1..=3 {
            client.put("k", "before").await.unwrap();
        }
    }

    cluster.links().set_around(old, Traffic::Drop);
    // Fill the leader's proposal slots with writes that never commit, so that later writes wait instead of
    // being rejected.
    for _ in 0..10 {
        let write = Write::new(Put { key: "other".into(), value: "lost".into() });
        cluster.node(old).write(write, Some(Instant::now() + 10 * MS)).await.unwrap_err();
    }
    sleep(10 * SECOND).await;

    let read = reader.get("k", Consistency::Linearizable).await.map(|found| found.value.unwrap());
    let written = writer.put("k", "after").await;
    let new = cluster.nodes().find(|node| node.leadership().borrow().is_leading()).unwrap().id();
    let moved = operator.transfer(new).await;
    let changed = admin.set_voters(vec![1, 2, 3]).await;

    assert!(read.is_ok(), "{read:?}");
    assert!(written.is_ok(), "{written:?}");
    assert!(moved.is_ok(), "{moved:?}");
    assert!(changed.is_ok(), "{changed:?}");
    assert_eq!(read.unwrap(), "before");
    cluster.finish().await;
}
