//! Checks that a tally counts each reachable node exactly once, whichever nodes are the root and the relays.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use gorums::testing::sim::{Host, Nemesis, Result, Sim, Simulation, reached};
use protocols::tree::{Announcement, HOP_TIMEOUT, Member, RelayServer, Tally, Tree};
use tokio::time::{Instant, sleep};

use crate::{HEALED, MS, RECOVERY_TIME, pause};

/// Enough for three levels, of which the last is not full.
const NODES: u32 = 8;
const RECEIVED_TWICE: &str = "a node received an announcement twice";
const INCOMPLETE: &str = "a tally lacked a node";

/// The announcements that the nodes have received, in order.
#[derive(Clone, Default)]
struct Deliveries(Arc<Mutex<Vec<Delivery>>>);

struct Delivery {
    round: u64,
    node: u32,
}

impl Deliveries {
    fn nodes_in(&self, round: u64) -> Vec<u32> {
        let deliveries = self.0.lock().unwrap();
        deliveries.iter().filter(|delivery| delivery.round == round).map(|delivery| delivery.node).collect()
    }
}

/// Each node answers with a bit of its own, so a sum shows whether any answer has counted twice.
fn answer_of(node: u32) -> u64 {
    1 << node
}

fn announcement(round: u64) -> Announcement {
    Announcement { round, payload: "block".into() }
}

fn start_nodes(sim: &Sim) -> (Vec<Host>, Deliveries) {
    let deliveries = Deliveries::default();
    let start = |node| {
        let deliveries = deliveries.clone();
        sim.node(node, async move |host| run_node(&host, deliveries.clone()).await)
    };
    ((1..=NODES).map(start).collect(), deliveries)
}

async fn run_node(host: &Host, deliveries: Deliveries) -> Result {
    let bound = host.system()?;
    let node = bound.id().get();
    let member = Member::new(bound.id(), Tree::new(bound.configuration()), move |announcement| {
        deliveries.0.lock().unwrap().push(Delivery { round: announcement.round, node });
        answer_of(node)
    });

    let _system = bound.add_service(RelayServer::new(member)).serve();
    std::future::pending().await
}

/// Connects to the nodes, and gives them time to connect to one another.
async fn connect(host: &Host) -> Result<Tree> {
    let nodes = host.configuration().connect_lazy()?;
    sleep(1_000 * MS).await;
    nodes.wait_connected().await?;
    Ok(Tree::new(&nodes))
}

#[track_caller]
fn assert_counts_once(tally: &Tally, expected: impl IntoIterator<Item = u32>) {
    let mut nodes = tally.nodes.clone();
    nodes.sort_unstable();

    assert_eq!(nodes, Vec::from_iter(expected));
    assert_eq!(tally.sum, nodes.into_iter().map(answer_of).sum::<u64>());
}

#[test]
fn root_rotates_and_every_node_is_called_once() {
    Simulation::new().seeds(2).run(async |sim| {
        let (_, deliveries) = start_nodes(&sim);

        let client = sim.client("announcer", async move |host| {
            let tree = connect(&host).await?;
            for (round, root) in (0..).zip((1..=NODES).chain(1..=2)) {
                let tally = tree.announce(&announcement(round)).await;

                assert_counts_once(&tally, 1..=NODES);
                assert_eq!(deliveries.nodes_in(round)[0], root);
                assert_eq!(deliveries.nodes_in(round).len(), NODES as usize);
            }
            Ok(())
        });
        client.finished().await;
    });
}

#[test]
fn nodes_call_only_their_children() {
    Simulation::new().seeds(1).run(async |sim| {
        start_nodes(&sim);
        sim.client("announcer", async |host| {
            connect(&host).await?.announce(&announcement(1)).await;
            Ok(())
        });

        let mut calls = BTreeSet::new();
        let relay = |to: u32| {
            sim.received(move |message| {
                !message.is_reply && message.method.ends_with(".Relay") && message.to.id() == to
            })
        };
        for message in join_all((1..=NODES).map(relay)).await {
            calls.insert((message.to.id().get(), message.from.name().to_owned()));
        }

        let parents: Vec<_> = calls.into_iter().map(|(_, from)| from).collect();
        assert_eq!(parents, ["node4", "announcer", "node2", "node2", "node2", "node3", "node3", "node3"]);
    });
}

/// Over all rounds, the failed nodes are the root, relays and leaves. In some, one is the other's parent.
#[test]
fn failed_relays_cost_only_their_own_answers() {
    for (failed, fail) in [(&[2][..], Host::crash as fn(&Host)), (&[2], Host::pause), (&[2, 3], Host::pause)]
    {
        Simulation::new().seeds(2).run(async move |sim| {
            let (hosts, _) = start_nodes(&sim);

            let client = sim.client("announcer", async move |host| {
                let tree = connect(&host).await?;
                hosts.iter().filter(|host| failed.contains(&host.id().get())).for_each(fail);

                // The rounds run concurrently, so they all meet a hung node before keepalive detects it.
                let announce = async |round| tree.announce(&announcement(round)).await;
                for tally in join_all((0..NODES.into()).map(announce)).await {
                    assert_counts_once(&tally, (1..=NODES).filter(|node| !failed.contains(node)));
                }
                Ok(())
            });
            client.finished().await;
        });
    }
}

#[test]
fn hung_leaf_does_not_hold_up_later_announcements() {
    Simulation::new().seeds(2).run(async |sim| {
        let (hosts, _) = start_nodes(&sim);

        let client = sim.client("announcer", async move |host| {
            let tree = connect(&host).await?;
            hosts.last().unwrap().pause();

            // These rounds all use the same tree.
            let start = Instant::now();
            let announce = async |turn| tree.announce(&announcement(turn * u64::from(NODES))).await;
            for tally in join_all((0..10).map(announce)).await {
                assert_counts_once(&tally, 1..NODES);
            }
            assert!(start.elapsed() < 2 * HOP_TIMEOUT, "{:?}", start.elapsed());
            Ok(())
        });
        client.finished().await;
    });
}

#[test]
fn no_answer_counts_twice_under_random_faults() {
    Simulation::new().seeds(5).must_reach([RECEIVED_TWICE, INCOMPLETE]).run(async |sim| {
        let (_, deliveries) = start_nodes(&sim);

        let client = sim.client("announcer", async move |host| {
            let tree = Tree::new(&host.configuration().connect_lazy()?);
            let start = Instant::now();

            for round in 0.. {
                let tally = tree.announce(&announcement(round)).await;
                let received = deliveries.nodes_in(round);
                let receivers = BTreeSet::from_iter(received.iter().copied());

                assert_counts_once(
                    &tally,
                    receivers.iter().copied().filter(|node| tally.nodes.contains(node)),
                );
                if receivers.len() < received.len() {
                    reached(RECEIVED_TWICE);
                }

                if tally.nodes.len() < NODES as usize {
                    reached(INCOMPLETE);
                    assert!(start.elapsed() < HEALED + RECOVERY_TIME, "the tree did not recover: {tally:?}");
                } else if start.elapsed() > HEALED {
                    break;
                }
                pause(100).await;
            }
            Ok(())
        });

        sim.nemesis(Nemesis::during(HEALED)).await;
        client.finished().await;
    });
}
