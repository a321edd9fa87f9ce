//! Checks that all correct nodes deliver the same values, although one of the four nodes is Byzantine. That
//! node either runs as twins or forges messages.

mod workload;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use gorums::testing::sim::{Host, Nemesis, Result, Sim, Simulation, chance, random, reached};
use gorums::{BoundSystem, Configuration, Server};
use protocols::bracha::{BroadcastNodeClient, BroadcastServer, Memory, Message, Node};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::{HEALED, MS, impatient, pause};

const LIAR: u32 = 4;
/// The number of broadcasts that each node starts.
const BROADCASTS: u64 = 3;
const LIE: &str = "a broadcast of the liar was delivered";
const SILENCE: &str = "a broadcast of the liar was not delivered";

/// The state of a node that survives crashes.
#[derive(Default)]
struct Disk {
    memory: Memory,
    has_broadcast: Cell<bool>,
    /// The delivered values, by origin and broadcast number.
    delivered: RefCell<BTreeMap<(u32, u64), u64>>,
}

/// Both copies of the liar follow the protocol, but broadcast different values, each to the nodes that it reaches.
#[test]
fn correct_nodes_deliver_the_same_beside_twins() {
    Simulation::new().seeds(7).must_reach([LIE]).run(async |sim| {
        let disks = [Disk::default(), Disk::default()];
        sim.twins(LIAR, async move |host| take_part(&host, &disks[usize::from(host.is_twin())]).await);
        correct_nodes_deliver_the_same(&sim).await;
    });
}

/// Covers attacks that twins cannot make: lying about another node's broadcast, and skipping steps.
#[test]
fn correct_nodes_deliver_the_same_beside_a_forger() {
    Simulation::new().seeds(7).must_reach([LIE, SILENCE]).run(async |sim| {
        sim.node(LIAR, async |host| forge(&host).await);
        correct_nodes_deliver_the_same(&sim).await;
    });
}

async fn correct_nodes_deliver_the_same(sim: &Sim) {
    let disks = [1, 2, 3].map(|id| {
        let disk = Rc::new(Disk::default());
        let own = disk.clone();
        sim.node(id, async move |host| take_part(&host, &own).await);
        disk
    });

    sim.nemesis(Nemesis::during(HEALED)).await;

    // Stop the liar, and give the correct nodes time to finish every delivery.
    sim.hosts().iter().filter(|host| host.id() == LIAR).for_each(Host::crash);
    sleep(6_000 * MS).await;

    let first = disks[0].delivered.borrow();
    for (id, disk) in (1..).zip(&disks) {
        assert_eq!(*disk.delivered.borrow(), *first, "node {id} has delivered something else than node 1");
    }

    for number in 0..BROADCASTS {
        for origin in 1..LIAR {
            assert_eq!(first.get(&(origin, number)), Some(&value_of(origin, number)), "{origin}'s {number}");
        }
        reached(if first.contains_key(&(LIAR, number)) { LIE } else { SILENCE });
    }
}

fn value_of(origin: u32, number: u64) -> u64 {
    u64::from(origin) * 100 + number
}

fn member(host: &Host) -> Result<BoundSystem> {
    let (server, peers) =
        (Server::builder().keepalive(200 * MS, 200 * MS), impatient(Configuration::builder()));
    Ok(host.system_with(|system| system.server(server).configuration(peers))?)
}

/// Follows the protocol: starts this node's broadcasts once, and records everything that it delivers.
async fn take_part(host: &Host, disk: &Disk) -> Result {
    let (bound, (sender, mut receiver)) = (member(host)?, mpsc::unbounded_channel());
    let node = Node::start(bound.configuration().clone(), disk.memory.clone(), sender);
    let _system = bound.add_service(BroadcastServer::new(node.clone())).serve();

    let origin = host.id().get();
    for number in (0..BROADCASTS).filter(|_| !disk.has_broadcast.get()) {
        // A twin broadcasts different values than the original.
        node.broadcast(Message {
            origin,
            number,
            value: value_of(origin, number) + 50 * u64::from(host.is_twin()),
        });
    }
    disk.has_broadcast.set(true);

    while let Some(Message { origin, number, value }) = receiver.recv().await {
        let again = disk.delivered.borrow_mut().insert((origin, number), value);
        assert_eq!(again, None, "{host} has delivered {number} of {origin} twice");
    }
    Ok(())
}

/// Keeps sending conflicting messages to the other nodes, about both its own broadcasts and theirs.
async fn forge(host: &Host) -> Result {
    let system = member(host)?.serve();

    // With an extreme bias, most nodes receive the same value, so the liar's broadcast can be delivered.
    let bias = random(0..100);
    loop {
        for member in &system.configuration().without([LIAR]) {
            let member = member.clone();
            let origin = if chance(0.5) { LIAR } else { random(1..=LIAR.into()) as u32 };
            let value = if random(0..100) < bias { 7 } else { 8 };
            let (message, kind) = (Message { origin, number: random(0..BROADCASTS), value }, random(0..3));

            // The forger does not care whether the message arrives.
            tokio::spawn(async move {
                match kind {
                    0 => member.initial(message).await,
                    1 => member.echo(message).await,
                    _ => member.ready(message).await,
                }
            });
        }
        pause(40).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_message_is_repeated_slowly_until_the_nodes_are_closed() {
    let mut without_service = gorums::testing::Cluster::in_memory(1, |_| Server::builder()).await;
    let nodes = without_service.configuration();
    let node = Node::start(nodes.clone(), Memory::default(), mpsc::unbounded_channel().0);

    node.broadcast(Message { origin: 1, number: 1, value: 7 });
    sleep(25_000 * MS).await;

    assert_eq!(nodes.nodes()[0].stats().queue.sent, 3);

    nodes.close().await;
    without_service.finish().await;
    sleep(25_000 * MS).await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

/// A node that is down may miss any number of messages, so each pending message must be cheap.
#[tokio::test(start_paused = true)]
async fn a_message_waits_for_a_node_that_is_down() {
    let mut cluster = gorums::testing::Cluster::in_memory(1, |_| Server::builder()).await;
    cluster.kill(1).await;
    let nodes = cluster.configuration();
    let node = Node::start(nodes.clone(), Memory::default(), mpsc::unbounded_channel().0);

    node.broadcast(Message { origin: 1, number: 1, value: 7 });
    sleep(12_000 * MS).await;
    let queue = || nodes.nodes()[0].stats().queue;
    assert_eq!((queue().offered, queue().sent), (3, 0), "one attempt for each timeout");

    cluster.start(1).await;
    sleep(6_000 * MS).await;
    assert_eq!(queue().sent, 1);
}
