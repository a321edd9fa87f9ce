//! Runs three replicas of a store with a write-ahead log. The default workload must find the store's planted
//! bugs from the history alone.

mod bugs;
mod store;

use std::sync::Arc;

use gorums::testing::sim::{self, Failure, Model, Report, Sim, Simulation, Workload};
use gorums::{Configuration, Server, Status, quorum};
use test_support::BugRates;

use self::bugs::{BUGS, Bug};
use self::store::{Entry, KEYS, Store};
use crate::SECOND;

#[gorums_macros::service(package = "test")]
trait Durable {
    #[quorumcall(idempotent)]
    async fn get(&self, key: u32) -> Result<Entry, Status>;
    #[quorumcall(idempotent, concurrent)]
    async fn put(&self, entry: Entry) -> Result<(), Status>;
}

struct Replica(Arc<Store>);

impl Durable for Replica {
    async fn get(&self, key: u32) -> Result<Entry, Status> {
        Ok(self.0.get(key))
    }

    async fn put(&self, entry: Entry) -> Result<(), Status> {
        // `Store::put` is not cancel safe, so run it in its own task.
        Ok(tokio::spawn(self.0.clone().put(entry)).await.unwrap()?)
    }
}

#[derive(Clone, Debug)]
enum Op {
    Get(u32),
    Put(u32, u64),
}

/// The model of a single key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OneCopy(u64);

impl Model for OneCopy {
    type Op = Op;
    type Output = u64;

    fn apply(&mut self, op: &Op) -> u64 {
        if let Op::Put(_, value) = op {
            self.0 = *value;
        }
        self.0
    }

    fn key((Op::Get(key) | Op::Put(key, _)): &Op) -> u64 {
        (*key).into()
    }
}

async fn execute(nodes: &Configuration, op: Op) -> sim::Result<u64> {
    let (Op::Get(key) | Op::Put(key, _)) = op;
    let newest = nodes.get(key).decide(quorum::newest(Entry::rank)).await?;
    let entry = match op {
        // A majority already has the value, so there is no need to write it back.
        Op::Get(_) if newest.holders.len() > nodes.len() / 2 => return Ok(newest.value.value),
        Op::Get(_) => newest.value,
        Op::Put(_, value) => Entry { key, version: newest.value.version + 1, value },
    };

    nodes.put(entry).majority().await?;
    Ok(entry.value)
}

async fn script(sim: Sim, bug: Option<Bug>) {
    for id in 1..=3 {
        sim.node(id, async move |host| {
            let replica = Replica(Store::open(&host, bug).await?);
            host.serve(Server::builder().add_service(DurableServer::new(replica))).await
        });
    }

    let key = || sim::random(..KEYS as u64) as u32;
    let workload =
        Workload::<OneCopy>::new().read(move |_| Op::Get(key())).write(move |value| Op::Put(key(), value));

    sim.workload(workload, async |client| {
        let nodes = client.host().configuration().timeout(SECOND).connect_lazy()?;
        client.run(async |op| execute(&nodes, op).await).await
    })
    .await;
}

fn sweep(simulation: &Simulation, bug: Option<Bug>) -> Result<Report, Failure> {
    simulation.try_run(async move |sim| script(sim, bug).await)
}

#[test]
fn the_store_passes_reproducibly_without_planted_bugs() {
    sweep(&Simulation::new().seeds(1).check_repeats(), None).unwrap();
}

mod planted {
    use super::*;

    /// Prints the first seed that finds each bug.
    #[test]
    #[ignore = "slow: up to 150 seeds for each of ten bugs"]
    fn most_of_the_ten_bugs_are_found() {
        let simulation = Simulation::new().fixed_seeds(1..151).shrink(false);
        let first_seed = |bug| {
            let failure = sweep(&simulation, Some(bug)).err();
            assert!(
                failure.iter().all(|failure| failure.reason().contains("not linearizable")),
                "{bug:?}: {failure:?}"
            );

            let seed = failure.and_then(|failure| failure.seed());
            eprintln!("{bug:?}: first found by seed {seed:?}");
            seed
        };

        let seeds = BUGS.map(first_seed);
        let [found_by_20, found_by_150] =
            [20, 150].map(|last| seeds.iter().flatten().filter(|seed| **seed <= last).count());
        eprintln!("of {} bugs, 20 seeds find {found_by_20}, and 150 seeds find {found_by_150}", BUGS.len());

        assert!(found_by_20 >= 7);
        assert!(found_by_150 >= 9);
    }

    #[test]
    #[ignore = "slow: an exploring sweep for each of ten bugs"]
    fn default_exploring_sweep_finds_most_of_the_ten_bugs() {
        let simulation = Simulation::new().explore().fixed_seeds(1..21).shrink(false);
        let is_found = |bug: &&Bug| {
            let Err(failure) = sweep(&simulation, Some(**bug)) else { return false };
            assert!(failure.reason().contains("not linearizable"), "{bug:?}: {failure}");
            eprintln!("{bug:?}: first found by seed {:?}", failure.seed());
            true
        };

        assert!(BUGS.iter().filter(is_found).count() >= 8);
    }

    #[test]
    #[ignore = "slow: two sweeps for each of ten bugs"]
    fn bug_rates() {
        let is_wrong = |_, reason: &str| reason.contains("not linearizable");

        let mut rates = BugRates::default();
        rates.measure(&Simulation::new(), &BUGS, is_wrong, script);
        rates.print("durability bugs");
    }

    #[test]
    #[ignore = "slow: finds and shrinks two failures"]
    fn torn_write_failure_shrinks_to_few_faults() {
        for bug in [Bug::NoChecksum, Bug::TornTailStays] {
            let failure = sweep(&Simulation::new().fixed_seeds(1..151), Some(bug)).unwrap_err();
            assert!(failure.faults().len() <= 10, "{failure}");
            eprintln!("{failure}");
        }
    }
}
