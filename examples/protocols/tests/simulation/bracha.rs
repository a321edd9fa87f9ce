//! Checks that all correct nodes deliver the same values, although one of the four nodes is Byzantine. That
//! node either forges messages or runs as *twins*: two copies with the same id.

mod workload;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use gorums::testing::sim::{Host, Nemesis, Result, Sim, Simulation, agree, chance, random, reached};
use gorums::{BoundSystem, Configuration, Server};
use protocols::bracha::{BroadcastNodeClient, BroadcastServer, MAX_UNDELIVERED, Memory, Message, Node};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::{HEALED, MS, impatient, pause};

const LIAR: u32 = 4;
/// The number of broadcasts that each node starts.
const BROADCASTS: u64 = 3;
const LIE_DELIVERED: &str = "one of the liar's broadcasts was delivered";
const LIE_DROPPED: &str = "one of the liar's broadcasts was not delivered";

/// The state of a node that survives crashes.
#[derive(Default)]
struct Disk {
    memory: Memory,
    has_broadcast: Cell<bool>,
    /// The delivered values, by origin and broadcast number.
    delivered: RefCell<BTreeMap<(u32, u64), u64>>,
}

/// The Byzantine node runs as two copies. Both follow the protocol, but each broadcasts different values to
/// the nodes that it can reach.
#[test]
fn correct_nodes_agree_despite_twins() {
    Simulation::new().explore().seeds(7).must_reach([LIE_DELIVERED]).run(async |sim| {
        let disks = [Disk::default(), Disk::default()];
        sim.twins(LIAR, async move |host| run_node(&host, &disks[usize::from(host.is_twin())]).await);
        assert_correct_nodes_agree(&sim).await;
    });
}

/// Covers attacks that twins cannot make: lying about another node's broadcast, and skipping steps.
#[test]
fn correct_nodes_agree_despite_forged_messages() {
    Simulation::new().explore().seeds(7).must_reach([LIE_DELIVERED, LIE_DROPPED]).run(async |sim| {
        sim.node(LIAR, async |host| forge(&host).await);
        assert_correct_nodes_agree(&sim).await;
    });
}

async fn assert_correct_nodes_agree(sim: &Sim) {
    let disks = [1, 2, 3].map(|id| {
        let disk = Rc::new(Disk::default());
        let node_disk = disk.clone();
        sim.node(id, async move |host| run_node(&host, &node_disk).await);
        disk
    });

    sim.nemesis(Nemesis::during(HEALED)).await;

    // Stop the liar, and give the correct nodes time to finish every delivery.
    sim.hosts().iter().filter(|host| host.id() == LIAR).for_each(Host::crash);
    sleep(6_000 * MS).await;

    let first = disks[0].delivered.borrow();
    for (id, disk) in (1..).zip(&disks) {
        assert_eq!(*disk.delivered.borrow(), *first, "node {id} and node 1 delivered different values");
    }

    for number in 0..BROADCASTS {
        for origin in 1..LIAR {
            let expected = value_of(origin, number);
            assert_eq!(
                first.get(&(origin, number)),
                Some(&expected),
                "broadcast {number} from node {origin}"
            );
        }
        reached(if first.contains_key(&(LIAR, number)) { LIE_DELIVERED } else { LIE_DROPPED });
    }
}

fn value_of(origin: u32, number: u64) -> u64 {
    u64::from(origin) * 100 + number
}

fn member(host: &Host) -> Result<BoundSystem> {
    let server = Server::builder().keepalive(200 * MS, 200 * MS);
    let peers = impatient(Configuration::builder());
    Ok(host.system_with(|system| system.server(server).configuration(peers))?)
}

/// Follows the protocol: starts this node's broadcasts once, and records everything that it delivers.
async fn run_node(host: &Host, disk: &Disk) -> Result {
    let bound = member(host)?;
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let node = Node::start(bound.id(), bound.configuration().clone(), disk.memory.clone(), sender);
    let _system = bound.add_service(BroadcastServer::new(node.clone())).serve();

    let origin = host.id().get();
    for number in (0..BROADCASTS).filter(|_| !disk.has_broadcast.get()) {
        // A twin broadcasts different values than the original.
        let value = value_of(origin, number) + 50 * u64::from(host.is_twin());
        assert_eq!(node.broadcast(value)?, number);
    }
    disk.has_broadcast.set(true);

    while let Some(Message { origin, number, value }) = receiver.recv().await {
        agree(("broadcast", origin, number), value);
        let previous = disk.delivered.borrow_mut().insert((origin, number), value);
        assert_eq!(previous, None, "{host} delivered broadcast {number} from node {origin} twice");
    }
    Ok(())
}

/// Keeps sending conflicting messages to the other nodes, about both its own broadcasts and theirs.
async fn forge(host: &Host) -> Result {
    let system = member(host)?.serve();

    // `bias` is the percentage of messages with the value 7. When it is near 0 or 100, most nodes receive the
    // same value, so the Byzantine node's broadcast can be delivered.
    let bias = random(0..100);
    loop {
        for member in &system.configuration().without([LIAR]) {
            let member = member.clone();
            let origin = if chance(0.5) { LIAR } else { random(1..=LIAR.into()) as u32 };
            let value = if random(0..100) < bias { 7 } else { 8 };
            let message = Message { origin, number: random(0..BROADCASTS), value };
            let kind = random(0..3);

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
async fn rejected_message_is_resent_after_long_pauses_until_configuration_closes() {
    let mut without_service = gorums::testing::Cluster::in_memory(1, |_| Server::builder()).await;
    let nodes = without_service.configuration();
    let node =
        Node::start(nodes.nodes()[0].id(), nodes.clone(), Memory::default(), mpsc::unbounded_channel().0);

    node.broadcast(7).unwrap();
    sleep(25_000 * MS).await;

    assert_eq!(nodes.nodes()[0].stats().queue.sent, 3);

    nodes.close().await;
    without_service.finish().await;
    sleep(25_000 * MS).await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

/// A node that is down may miss any number of messages, so each one must be attempted only once per timeout.
#[tokio::test(start_paused = true)]
async fn message_to_dead_node_is_sent_after_it_restarts() {
    let mut cluster = gorums::testing::Cluster::in_memory(1, |_| Server::builder()).await;
    cluster.kill(1).await;
    let nodes = cluster.configuration();
    let node =
        Node::start(nodes.nodes()[0].id(), nodes.clone(), Memory::default(), mpsc::unbounded_channel().0);

    node.broadcast(7).unwrap();
    sleep(12_000 * MS).await;
    let queue = || nodes.nodes()[0].stats().queue;
    assert_eq!(queue().offered, 3, "expected one attempt per timeout");
    assert_eq!(queue().sent, 0);

    cluster.start(1).await;
    sleep(6_000 * MS).await;
    assert_eq!(queue().sent, 1);
}

#[tokio::test(start_paused = true)]
async fn numbers_and_the_limit_on_undelivered_broadcasts_survive_restarts() {
    let mut cluster = gorums::testing::Cluster::in_memory(1, |_| Server::builder()).await;
    cluster.kill(1).await;
    let nodes = cluster.configuration();
    let memory = Memory::default();
    let restart =
        || Node::start(nodes.nodes()[0].id(), nodes.clone(), memory.clone(), mpsc::unbounded_channel().0);

    assert_eq!(restart().broadcast(7).unwrap(), 0);
    let node = restart();
    for number in 1..MAX_UNDELIVERED as u64 {
        assert_eq!(node.broadcast(7).unwrap(), number);
    }

    assert_eq!(restart().broadcast(7).unwrap_err().code(), gorums::Code::ResourceExhausted);
}
