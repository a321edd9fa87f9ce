//! Simulates whole clusters in which nodes lose power, pause and lose their disks, and links are cut or slow.
//! Most faults hit the leader. The clients' history must be linearizable.
//!
//! `GORUMS_SEEDS=1000 cargo test --release -p raft --test simulation -- --ignored` runs 1,000 seeds. Because
//! of openraft, a seed is reproducible only with `RUSTFLAGS="--cfg tokio_unstable"`. Even then, traces list
//! the members in a message in arbitrary order.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod founding;
mod late_replies;
mod long_links;
mod operation;

use std::rc::Rc;
use std::time::Duration;

use common::testing::model::{Answer, History, Op, Register};
use common::testing::{MS, SECOND, report};
use gorums::Configuration;
use gorums::testing::sim::{Host, Result, Sim, Simulation, Workload, chance, count, elapsed, random};
use raft::testing::{Machine, Simulated};
use raft::{Client, Consistency, Defect, NoApplication, Node, Options};
use tokio::time::sleep;

use crate::operation::{execute, record};

/// The simulated time at which fault injection stops.
const FAULTS_END: Duration = Duration::from_secs(6);
/// The longest time that one faulty machine may delay a call: five election timeouts to detect a hung disk,
/// plus one election.
const LONGEST_OUTAGE: Duration = Duration::from_secs(4);
/// The duration of a sustained fault, which must exceed `LONGEST_OUTAGE`.
const LASTING_FAULT: Duration = Duration::from_millis(4_500);
/// How long a random mix of faults is injected. This is long enough for some of the faults to outlast an
/// election.
const MIXED_FAULTS: Duration = Duration::from_secs(4);
/// How long a cluster may take to recover from the faults, with the default election timeout.
const RECOVERY: Duration = Duration::from_secs(6);
/// The recovery time with random election timeouts, which are up to four times as long.
const SLOW_RECOVERY: Duration = Duration::from_secs(24);

#[test]
#[ignore = "slow: simulates whole clusters"]
fn history_is_linearizable_under_random_faults() {
    let totals = Simulation::new().explore().seeds(4).must_reach(["unknown outcomes"]).run(async |sim| {
        let (options, recovery): (fn(&Machine) -> Options, _) = if chance(0.5) {
            (Machine::options, RECOVERY)
        } else {
            (Machine::options_with_random_timeout, SLOW_RECOVERY)
        };
        let has_handovers = chance(0.5);
        let cluster = cluster_with(&sim, options, has_handovers);
        let history = sim.history();
        let load =
            Load { keys: random(3..=6), operations: random(25..=40) as u32, only_reads: false, recovery };
        (1..=random(3..=5)).for_each(|number| load.add_client(&sim, number, &history));

        sleep(700 * MS).await;
        sim.nemesis(cluster.nemesis(FAULTS_END.saturating_sub(elapsed()))).await;
        sim.join_clients().await;

        count("operations", history.len() as u64);
        count("unknown outcomes", history.ambiguous() as u64);
    });

    report("simulations", &totals.to_string());
    assert!(totals.count("operations") > 50 * totals.seeds(), "{totals}");
}

#[test]
#[ignore = "slow: simulates whole clusters"]
fn store_tolerates_one_failed_node() {
    Simulation::new().explore().seeds(2).run(async |sim| {
        let cluster = cluster(&sim, None);
        cluster.settled_victim().await;

        let workload =
            Workload::<Register>::new().read(|_| (0, Op::Get)).write(|number| (0, Op::Set(Some(number))));
        sim.workload(workload.clients(3).nemesis(cluster.nemesis(2 * SECOND)).tolerates(1), async |user| {
            let store = client(user.host(), SECOND)?;
            let reads = || if chance(0.5) { Consistency::Lease } else { Consistency::Linearizable };
            user.run(async |(key, op)| execute(&store, key, op, reads()).await.map_err(Box::new)).await
        })
        .await;
    });
}

/// The leader is partitioned from its followers, which elect a new leader and commit a write. A client then
/// sends a lease read to the old leader.
#[test]
#[ignore = "slow: simulates whole clusters"]
fn lease_reads_are_fresh_while_restarts_change_the_election_timeouts() {
    for restarts_first in [true, false] {
        Simulation::new().seeds(2).may_always_fail(["Get"]).run(async move |sim| {
            let cluster = cluster_with(&sim, Machine::options_with_random_timeout, false);
            let history = sim.history();
            let old = cluster.isolate_leader_amid_restarts(&sim, restarts_first).await.id().get();

            sim.client("client", async move |host| {
                // Give each client only one node. Otherwise, it would follow leader hints to the old leader,
                // and miss the short period in which a stale read is possible.
                let mut others = (1..=3).filter(|id| *id != old).cycle();
                let new = loop {
                    let id = others.next().unwrap();
                    let store = client_of(&host, |listed| listed == id, SECOND)?;
                    if store.status(id).await.is_ok_and(|status| status.confirmed) {
                        break store;
                    }
                    sleep(20 * MS).await;
                };

                // Either call may fail; the history check catches a stale read.
                drop(record(&history, &new, 0, Op::Set(Some(1)), Consistency::Linearizable).await);
                let isolated = client_of(&host, |id| id == old, 200 * MS)?;
                drop(record(&history, &isolated, 0, Op::Get, Consistency::Lease).await);
                Ok(())
            });
        });
    }
}

/// One node's disk is wiped, fails, fills up or hangs, or its monotonic clock jumps (nodes never read the
/// wall clock). No write may be lost, and the other nodes must keep making progress.
#[test]
#[ignore = "slow: simulates whole clusters"]
fn cluster_makes_progress_with_one_bad_disk() {
    let totals = Simulation::new().seeds(5).run(async |sim| {
        let cluster = cluster(&sim, None);
        let history = sim.history();
        let victim = cluster.settled_victim().await;
        let end = elapsed() + LASTING_FAULT + MIXED_FAULTS + SECOND;

        sim.client("writer", async move |host| {
            let store = client(&host, LONGEST_OUTAGE)?;
            let run = async |key, op| record(&history, &store, key, op, Consistency::Linearizable).await;
            for value in (0..).take_while(|_| elapsed() < end) {
                // A leader with a full disk rejects writes until it has transferred leadership.
                let started = elapsed();
                while let Err(error) = run(value % 3, Op::Set(Some(value))).await {
                    assert!(
                        error.to_string().contains("the disk is full") || error.is_ambiguous(),
                        "{error}"
                    );
                    assert!(elapsed() < started + LONGEST_OUTAGE, "no progress: {error}");
                    sleep(100 * MS).await;
                }
                assert!(
                    elapsed() < started + LONGEST_OUTAGE,
                    "the write started at {started:?} took too long"
                );

                run(random(0..3), Op::Get).await?;
                sleep(200 * MS).await;
            }

            for key in 0..3 {
                run(key, Op::Get).await?;
            }
            Ok(())
        });

        sleep(Duration::from_millis(random(0..800))).await;
        cluster.machine_faults().run(&sim, &victim, LASTING_FAULT, MIXED_FAULTS).await;
    });
    report("bad disks", &totals.to_string());
}

/// A node whose disk returns errors or damages its data may stop, but must not harm the others.
#[test]
#[ignore = "slow: simulates whole clusters"]
fn history_is_linearizable_with_one_faulty_disk() {
    Simulation::new().seeds(4).run(async |sim| {
        let cluster = cluster(&sim, None);
        cluster.settled_victim().await;

        let workload = Workload::<Register>::new()
            .read(|_| (random(0..2), Op::Get))
            .write(|number| (random(0..2), Op::Set(Some(number))));
        sim.workload(workload.nemesis(cluster.nemesis(MIXED_FAULTS).faulty_disks(1)), async |user| {
            let store = client(user.host(), SECOND)?;
            let reads = Consistency::Linearizable;
            user.run(async |(key, op)| execute(&store, key, op, reads).await.map_err(Box::new)).await
        })
        .await;
    });
}

/// A negative control: if a deposed leader answers reads without asking a quorum, the history check must
/// fail.
#[test]
#[ignore = "slow: simulates whole clusters"]
fn history_check_detects_stale_reads_if_read_index_is_skipped() {
    let depose_leader = |defect| {
        Simulation::new().fixed_seeds(1..2).shrink(false).try_run(async move |sim| {
            let cluster = cluster(&sim, defect);
            let history = sim.history();
            for number in 1..=4 {
                Load { keys: 1, operations: 40, only_reads: number <= 2, recovery: RECOVERY }
                    .add_client(&sim, number, &history);
            }

            sleep(1_500 * MS).await;
            // Cut the leader off from its peers only; clients can still reach every node.
            let leader = cluster.leader().expect("a leader");
            sim.partition([&leader], cluster.hosts().iter().filter(|host| **host != leader));
            sleep(3_500 * MS).await;
            sim.heal();
        })
    };

    depose_leader(None).unwrap();
    let failure = depose_leader(Some(Defect::ReadsWithoutReadIndex)).unwrap_err();
    assert!(failure.reason().contains("not linearizable"), "{failure}");
}

fn cluster(sim: &Sim, defect: Option<Defect>) -> Rc<Simulated> {
    cluster_with(sim, move |machine| defect.into_iter().fold(machine.options(), Options::with_defect), false)
}

fn cluster_with(
    sim: &Sim,
    options: impl Fn(&Machine) -> Options + 'static,
    has_handovers: bool,
) -> Rc<Simulated> {
    Simulated::start(sim, 3, async move |machine| {
        let node = Node::start(
            options(&machine),
            machine.storage(&NoApplication)?,
            machine.connect(),
            NoApplication,
        )
        .await?;
        if has_handovers {
            let pause = Duration::from_millis(random(500..3_000));
            tokio::spawn(hand_over_periodically(node.clone(), pause));
        }

        machine.serve(&node, node.add_services(machine.server(), false)).await
    })
}

async fn hand_over_periodically(node: Node, pause: Duration) {
    while elapsed() + pause < FAULTS_END {
        sleep(pause).await;
        node.hand_over().await;
    }
}

fn client(host: &Host, timeout: Duration) -> Result<Client> {
    client_of(host, |_| true, timeout)
}

fn client_of(host: &Host, is_listed: impl Fn(u32) -> bool, timeout: Duration) -> Result<Client> {
    let connections = Configuration::builder().connector(host.clone()).connect_timeout(200 * MS);
    let nodes =
        host.nodes().into_iter().map(|(id, address)| (id.get(), address)).filter(|(id, _)| is_listed(*id));
    let store = Client::builder().nodes(nodes).connections(connections.keepalive(300 * MS, 300 * MS));
    Ok(store.timeout(timeout).seed(random(..)).build()?)
}

/// The workload of one client.
#[derive(Clone, Copy)]
struct Load {
    keys: u64,
    operations: u32,
    /// Whether the client only reads. A read-only client keeps using its current leader for as long as that
    /// node responds.
    only_reads: bool,
    /// The time allowed for every key to become readable again after the faults end.
    recovery: Duration,
}

impl Load {
    fn add_client(self, sim: &Sim, number: u64, history: &History) {
        let history = history.clone();
        sim.client(format!("client{number}"), async move |host| {
            let store = client(&host, Duration::from_millis(random(400..1_500)))?;
            self.run(&store, number, &history).await;

            // Once the cluster has recovered, every key must be readable.
            sleep((FAULTS_END + self.recovery).saturating_sub(elapsed())).await;
            for key in 0..self.keys {
                let read = record(&history, &store, key, Op::Get, Consistency::Linearizable).await;
                read.map_err(|error| format!("after the faults: {error}"))?;
            }
            store.close().await;
            Ok(())
        });
    }

    async fn run(self, store: &Client, number: u64, history: &History) {
        let mut last_seen = vec![None; self.keys as usize];
        for value in (number * 1_000..).take(self.operations as usize) {
            let key = random(0..self.keys);
            let op = match random(0..10) {
                _ if self.only_reads => Op::Get,
                0..4 => Op::Get,
                4..7 => Op::Set(Some(value)),
                7 => Op::Delete,
                _ => Op::Swap(last_seen[key as usize], value),
            };

            let reads =
                if chance(0.3) && !self.only_reads { Consistency::Lease } else { Consistency::Linearizable };
            match record(history, store, key, op, reads).await {
                Ok(Answer::Found(found)) => last_seen[key as usize] = found,
                Ok(Answer::Done) => last_seen[key as usize] = (op != Op::Delete).then_some(value),
                Err(_) => {}
            }

            // Spread the operations over the fault period and slightly beyond it.
            let interval = (FAULTS_END + SECOND) / self.operations;
            sleep(interval * random(0..150) as u32 / 100).await;
        }
    }
}
