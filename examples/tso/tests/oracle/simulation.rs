//! Timestamps always increase, whatever happens to nodes, links, disks and clocks. `GORUMS_SEEDS=2000` runs
//! 2,000 seeds. Because of openraft, a seed is reproducible only with `RUSTFLAGS="--cfg tokio_unstable"`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use common::testing::{MS, SECOND, delay_replies, report};
use gorums::Configuration;
use gorums::testing::sim::{self, Host, Model, Result, Sim, Simulation, Workload, elapsed, random};
use raft::testing::{Machine, Simulated};
use tokio::time::sleep;
use tso::{Client, Clock, Error, Options, Phase, TsoNode};

use crate::clocks::YEAR_MS;

const FAULTS_END: Duration = Duration::from_secs(6);
/// The longest time that one faulty machine may delay a call: five election timeouts to detect a hung disk,
/// plus one election.
const LONGEST_OUTAGE: Duration = Duration::from_secs(4);
/// The duration of a sustained fault, which must exceed `LONGEST_OUTAGE`.
const LASTING_FAULT: Duration = Duration::from_millis(4_500);
/// How long a random mix of faults is injected. This is long enough for some of the faults to outlast an
/// election.
const MIXED_FAULTS: Duration = Duration::from_secs(4);

/// Forces one failover with a crash, and another with a partition.
#[test]
fn timestamps_increase_across_consecutive_failovers() {
    Simulation::new().seeds(2).run(async |sim| {
        let oracle = Oracle::start(&sim);
        let clients = Rc::new(Cell::new(0));
        let get_from_new_client = async || {
            let oracle = oracle.clone();
            let name = format!("client{}", clients.replace(clients.get() + 1));
            sim.client(name, async move |host| Ok(oracle.get(&client(&host, 20 * SECOND)?, 4).await?))
                .finished()
                .await;
        };
        oracle.add_client(&sim, "steady", 20 * SECOND, 2 * SECOND);
        get_from_new_client().await;

        let leader = oracle.serving(None).await;
        leader.crash();
        get_from_new_client().await;
        leader.start();
        get_from_new_client().await;

        let leader = oracle.serving(None).await;
        sim.partition([&leader], oracle.cluster.hosts().iter().filter(|host| **host != leader));
        oracle.serving(Some(&leader)).await;
        let old = oracle.nodes[leader.id().get() as usize - 1].borrow().clone().unwrap();
        assert!(
            leader.spawn(async move { old.grant(1).is_err() }).await.unwrap(),
            "the deposed leader granted a timestamp"
        );

        get_from_new_client().await;
        sim.heal();
        get_from_new_client().await;
    });
}

#[test]
fn timestamps_increase_under_host_and_link_faults() {
    Simulation::new().explore().seeds(1).run(async |sim| {
        let oracle = Oracle::start(&sim);
        for name in ["first", "second"] {
            oracle.add_client(&sim, name, FAULTS_END + 20 * SECOND, FAULTS_END);
        }
        sim.nemesis(oracle.cluster.nemesis(FAULTS_END)).await;
    });
}

#[test]
fn oracle_keeps_its_leader_and_recovers_over_long_links() {
    Simulation::new().seeds(3).run(async |sim| {
        let oracle = Oracle::start(&sim);
        oracle.cluster.lengthen_links();
        oracle.serving(None).await;
        sleep(2 * SECOND).await;

        let leadership = oracle.cluster.leadership();
        assert!(leadership.is_some(), "the leader is not confirmed");
        oracle.add_client(&sim, "calm", 500 * MS, elapsed() + 6 * SECOND);
        sim.join_clients().await;
        assert_eq!(oracle.cluster.leadership(), leadership, "the leadership lapsed without a fault");

        oracle.add_client(&sim, "faulty", FAULTS_END + 20 * SECOND, elapsed() + FAULTS_END);
        sim.nemesis(oracle.cluster.nemesis(FAULTS_END)).await;
    });
}

#[test]
fn timestamps_increase_under_faults_with_unequal_election_timeouts() {
    Simulation::new().seeds(1).run(async |sim| {
        let oracle = Oracle::start_with(&sim, Machine::options_with_random_timeout);
        for name in ["first", "second"] {
            oracle.add_client(&sim, name, FAULTS_END + 30 * SECOND, FAULTS_END);
        }
        sim.nemesis(oracle.cluster.nemesis(FAULTS_END)).await;
    });
}

#[test]
fn deposed_leader_grants_nothing_while_restarts_change_election_timeouts() {
    for restarts_first in [true, false] {
        Simulation::new().seeds(2).run(async move |sim| {
            let oracle = Oracle::start_with(&sim, Machine::options_with_random_timeout);
            oracle.serving(None).await;

            let leader = oracle.cluster.isolate_leader_amid_restarts(&sim, restarts_first).await;
            oracle.serving(Some(&leader)).await;

            let old = oracle.nodes[leader.id().get() as usize - 1].borrow().clone().unwrap();
            let granted = leader.spawn(async move { old.grant(1) }).await.unwrap();
            assert!(matches!(granted, Err(Error::NotServing { .. })), "two nodes are serving: {granted:?}");
        });
    }
}

#[test]
fn deposed_leader_grants_nothing_when_replies_arrive_after_an_election() {
    Simulation::new().seeds(3).run(async |sim| {
        let oracle = Oracle::start(&sim);
        let leader = oracle.serving(None).await;
        let old = oracle.nodes[leader.id().get() as usize - 1].borrow().clone().unwrap();

        // The delay outlasts most elections, but not the leader's keepalive.
        let delay = Duration::from_millis(random(1_100..1_400));
        let last_reply = elapsed() + delay + 200 * MS;
        let ask_old_leader = async {
            oracle.serving(Some(&leader)).await;
            while elapsed() < last_reply {
                let old = old.clone();
                let granted = leader.spawn(async move { old.grant(1) }).await.unwrap();
                assert!(granted.is_err(), "two nodes are serving: {granted:?}");
                sleep(2 * MS).await;
            }
        };
        tokio::join!(delay_replies(&sim, &leader, delay), ask_old_leader);
    });
}

#[test]
fn oracle_makes_progress_with_one_bad_disk_or_clock() {
    let totals = Simulation::new().seeds(6).run(async |sim| {
        let oracle = Oracle::start(&sim);
        let victim = oracle.cluster.settled_victim().await;
        oracle.add_client(
            &sim,
            "client",
            LONGEST_OUTAGE,
            elapsed() + LASTING_FAULT + MIXED_FAULTS + 2 * SECOND,
        );

        let faults = oracle.cluster.machine_faults().with("a wrong clock", async move |host, duration| {
            host.clock().set_offset_ms([YEAR_MS, -YEAR_MS, 5_000, -600_000][random(0..4) as usize]);
            sleep(duration).await;
            host.clock().set_offset_ms(0);
        });

        sleep(Duration::from_millis(random(0..800))).await;
        faults.run(&sim, &victim, LASTING_FAULT, MIXED_FAULTS).await;
    });
    report("bad disks and clocks", &totals.to_string());
}

#[test]
fn oracle_tolerates_one_failed_node() {
    Simulation::new().explore().seeds(2).run(async |sim| {
        let oracle = Oracle::start(&sim);
        oracle.serving(None).await;

        let workload = Workload::<Stateless>::new().write(|_| ()).clients(2);
        sim.workload(workload.nemesis(oracle.cluster.nemesis(2 * SECOND)).tolerates(1), async move |user| {
            let client = client(user.host(), SECOND)?;
            user.run(async |()| oracle.get(&client, 2).await.map_err(Box::new)).await
        })
        .await;
    });
}

/// An empty model. Timestamps cannot be predicted, so [`Oracle::get`] checks their order instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Stateless;

impl Model for Stateless {
    type Op = ();
    type Output = ();

    fn apply(&mut self, (): &()) {}
}

struct HostClock(sim::Clock);

impl Clock for HostClock {
    fn now_ms(&self) -> u64 {
        self.0.unix_time().as_millis() as u64
    }
}

struct Oracle {
    cluster: Rc<Simulated>,
    /// The Unix time at the start of the simulation.
    started: Duration,
    nodes: Rc<[RefCell<Option<TsoNode>>; 3]>,
    /// The timestamps that clients have received.
    granted: RefCell<BTreeSet<u64>>,
}

impl Oracle {
    fn start(sim: &Sim) -> Rc<Self> {
        Self::start_with(sim, Machine::options)
    }

    fn start_with(sim: &Sim, raft_options: fn(&Machine) -> raft::Options) -> Rc<Self> {
        let nodes = Rc::<[RefCell<_>; 3]>::default();
        let running = nodes.clone();
        let cluster = Simulated::start(sim, 3, async move |machine| {
            let index = machine.host().id().get() as usize - 1;
            let storage = machine.storage(&tso::MarkMachine)?;
            let options = Options::default();
            let clock = Arc::new(HostClock(machine.host().clock()));
            let node = TsoNode::start_with_clock(
                raft_options(&machine),
                storage,
                machine.connect(),
                options,
                None,
                clock,
            )
            .await?;

            running[index].replace(Some(node.clone()));
            machine.serve(node.raft(), node.add_services(machine.server(), false, false)).await
        });

        let started = cluster.hosts()[0].clock().unix_time();
        Rc::new(Self { cluster, started, nodes, granted: RefCell::default() })
    }

    fn true_ms(&self) -> u64 {
        (self.started + elapsed()).as_millis() as u64
    }

    /// Waits until a node other than `except` is serving, and returns its host.
    async fn serving(&self, except: Option<&Host>) -> Host {
        loop {
            for (host, node) in self.cluster.hosts().iter().zip(&*self.nodes) {
                let serves = |node: &TsoNode| matches!(*node.phase().borrow(), Phase::Serving { .. });
                if host.is_up() && Some(host) != except && node.borrow().as_ref().is_some_and(serves) {
                    return host.clone();
                }
            }
            sleep(10 * MS).await;
        }
    }

    /// Adds a client that requests timestamps until the time `until`. Each call must succeed within
    /// `timeout`.
    fn add_client(self: &Rc<Self>, sim: &Sim, name: &str, timeout: Duration, until: Duration) {
        let oracle = self.clone();
        sim.client(name, async move |host| {
            let client = client(&host, timeout)?;
            while elapsed() < until {
                oracle.get(&client, random(1..=4) as u32).await?;
                sleep(Duration::from_millis(random(0..200))).await;
            }
            Ok(())
        });
    }

    /// Requests timestamps, and checks that they are unique, greater than any that a client had already
    /// received, and close to the true time.
    async fn get(&self, client: &Client, count: u32) -> std::result::Result<(), Error> {
        let before = self.granted.borrow().last().copied();
        let asked_ms = self.true_ms();
        for stamp in client.get_batch(count).await?.iter() {
            assert!(Some(stamp.raw()) > before, "{stamp} after {before:?}");
            assert!(self.granted.borrow_mut().insert(stamp.raw()), "{stamp} was granted twice");

            // Allow a generous upper bound, because each failover may skip the rest of the reserved window.
            assert!(
                (asked_ms - 2_000..self.true_ms() + 30_000).contains(&stamp.physical()),
                "{stamp} at {asked_ms} ms"
            );
        }
        Ok(())
    }
}

fn client(host: &Host, timeout: Duration) -> Result<Client> {
    let connections = Configuration::builder().connector(host.clone()).keepalive(300 * MS, 300 * MS);
    let nodes = host.nodes().into_iter().map(|(id, address)| (id.get(), address));
    Ok(Client::builder().nodes(nodes).timeout(timeout).connections(connections).build()?)
}
