//! Checks that every transaction has one outcome, on which the participants, the log and the caller agree.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use gorums::testing::sim::{self, File, Host, Nemesis, Sim, Simulation, chance, elapsed, random, reached};
use gorums::{Configuration, Server, Status};
use protocols::commit::{
    Change, Coordinator, Error, Log, Outcome, Participant, ParticipantClient, ParticipantServer, Store,
    TransactionId,
};
use serde::{Deserialize, Serialize};

use crate::{HEALED, RECOVERY, impatient, maybe_cancel, pause};

const PARTICIPANTS: usize = 3;
const COORDINATORS: [u32; 2] = [1, 2];
const CALLERS: usize = 2;
/// The number of keys, which is small enough that some transactions conflict.
const KEYS: u64 = 8;

const COMMITTED: &str = "a transaction committed during the faults";
const ABORTED: &str = "a transaction aborted";
const CANCELLED: &str = "a caller gave up during the log write";
const UNKNOWN: &str = "a log write failed";
const RECOVERED: &str = "a coordinator found a commit in its log";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    /// The transaction is aborted if the caller gives up during the log write. This would happen if the
    /// caller's future had a drop guard that sends an abort.
    AbortWhenCallerGivesUp,
    AbortAfterFailedWrite,
}

#[test]
fn transactions_are_atomic() {
    let simulation = Simulation::new().explore().seeds(8);
    let states = [COMMITTED, ABORTED, CANCELLED, UNKNOWN, RECOVERED];
    simulation.must_reach(states).run(async |sim| script(sim, None).await);
}

pub async fn script(sim: Sim, bug: Option<Bug>) {
    let world = Arc::new(Mutex::new(World::default()));
    let stores: [Store; PARTICIPANTS] = Default::default();
    for (id, store) in (1..).zip(&stores) {
        let participant = Observed { store: store.clone(), world: world.clone() };
        sim.node(id, async move |host| {
            host.serve(Server::builder().add_service(ParticipantServer::new(participant.clone()))).await
        });
    }

    let coordinators = COORDINATORS.map(|id| {
        let world = world.clone();
        sim.host(format!("coordinator{id}"), async move |host| coordinate(&host, id, &world, bug).await)
    });

    sim.nemesis(Nemesis::during(HEALED).crash_clients()).await;
    RECOVERY
        .until("each coordinator commits again", async || {
            world.lock().unwrap().recovered.len() == COORDINATORS.len()
        })
        .await;

    world.lock().unwrap().is_stopping = true;
    RECOVERY
        .until("all transactions have finished", async || {
            let in_doubt = join_all(stores.iter().map(Participant::in_doubt)).await;
            world.lock().unwrap().idle.len() == COORDINATORS.len()
                && in_doubt.into_iter().all(|ids| ids.unwrap().is_empty())
                && coordinators.iter().all(|host| SimLog::read(&host.file("log")).unwrap().commits.is_empty())
        })
        .await;

    world.lock().unwrap().check();
    for key in (0..KEYS).map(|key| key.to_string()) {
        let values: BTreeSet<_> = stores.iter().map(|store| store.get(&key).unwrap()).collect();
        assert_eq!(values.len(), 1, "not atomic: key {key} has the values {values:?}");
    }
}

/// The test's observations, which survive all crashes.
#[derive(Default)]
struct World {
    /// Each transaction writes a unique value, which is its index here.
    transactions: Vec<Transaction>,
    indexes: BTreeMap<TransactionId, usize>,
    /// The coordinators that have committed a transaction after the faults.
    recovered: BTreeSet<u32>,
    is_stopping: bool,
    /// The coordinators whose callers have stopped.
    idle: BTreeSet<u32>,
}

#[derive(Debug, Default)]
struct Transaction {
    id: Option<TransactionId>,
    is_logging: bool,
    is_logged: bool,
    /// The outcome that was reported to the caller.
    reported: Option<Outcome>,
    /// The outcome at each participant that prepared the transaction.
    applied: Vec<Outcome>,
}

impl World {
    fn transaction(&mut self, id: TransactionId) -> &mut Transaction {
        &mut self.transactions[self.indexes[&id]]
    }

    fn check(&self) {
        for transaction in &self.transactions {
            let has_committed = transaction.is_logged
                || transaction.reported == Some(Outcome::Commit)
                || transaction.applied.contains(&Outcome::Commit);
            if has_committed {
                assert_eq!(
                    transaction.applied,
                    [Outcome::Commit; PARTICIPANTS],
                    "not atomic: {transaction:?}"
                );
                assert_ne!(transaction.reported, Some(Outcome::Abort), "not atomic: {transaction:?}");
            }
        }
    }
}

/// A participant that records its actions in the `World`.
#[derive(Clone)]
struct Observed {
    store: Store,
    world: Arc<Mutex<World>>,
}

impl Participant for Observed {
    async fn prepare(&self, id: TransactionId, change: Change) -> Result<(), Status> {
        let index = change.value.parse().unwrap();
        {
            let mut world = self.world.lock().unwrap();
            assert_eq!(*world.indexes.entry(id).or_insert(index), index, "{id:?} was used twice");
            world.transactions[index].id = Some(id);
        }
        self.store.prepare(id, change).await
    }

    async fn finish(&self, id: TransactionId, outcome: Outcome) -> Result<(), Status> {
        if self.store.in_doubt().await?.contains(&id) {
            self.world.lock().unwrap().transaction(id).applied.push(outcome);
        }
        self.store.finish(id, outcome).await
    }

    async fn in_doubt(&self) -> Result<Vec<TransactionId>, Status> {
        self.store.in_doubt().await
    }
}

/// Runs a coordinator with concurrent callers, and often restarts it cleanly.
async fn coordinate(host: &Host, id: u32, world: &Arc<Mutex<World>>, bug: Option<Bug>) -> sim::Result {
    loop {
        let nodes = impatient(host.configuration()).connect_lazy()?;
        let log = SimLog { file: host.file("log"), world: world.clone() };
        let coordinator = Coordinator::start(log, nodes.clone()).await?;

        if world.lock().unwrap().is_stopping {
            world.lock().unwrap().idle.insert(id);
            return std::future::pending().await;
        }

        let caller = async |_| {
            for _ in 0..random(1..12) {
                if transact(&coordinator, &nodes, world, bug).await && elapsed() > HEALED {
                    world.lock().unwrap().recovered.insert(id);
                }
                pause(100).await;
            }
        };
        join_all((0..CALLERS).map(caller)).await;
        coordinator.close().await;
    }
}

/// Runs one transaction, and returns whether it was reported as committed.
async fn transact(
    coordinator: &Coordinator<SimLog>,
    nodes: &Configuration,
    world: &Mutex<World>,
    bug: Option<Bug>,
) -> bool {
    let index = world.lock().unwrap().transactions.len();
    world.lock().unwrap().transactions.push(Transaction::default());

    let change = Change { key: random(0..KEYS).to_string(), value: index.to_string() };
    let result = maybe_cancel(40, coordinator.transact(change)).await;

    let transaction = &mut world.lock().unwrap().transactions[index];
    let abort_if_planted = |planted| {
        if bug == Some(planted) {
            drop(nodes.finish(transaction.id.unwrap(), Outcome::Abort).uncancellable().send());
        }
    };
    match result {
        Some(Ok(())) => {
            sim::count(COMMITTED, u64::from(elapsed() < HEALED));
            transaction.reported = Some(Outcome::Commit);
        }
        Some(Err(Error::Aborted(_))) => {
            reached(ABORTED);
            transaction.reported = Some(Outcome::Abort);
        }
        Some(Err(Error::Unknown(_))) => {
            reached(UNKNOWN);
            abort_if_planted(Bug::AbortAfterFailedWrite);
        }
        None if transaction.is_logging => {
            reached(CANCELLED);
            abort_if_planted(Bug::AbortWhenCallerGivesUp);
        }
        None => {}
    }
    transaction.reported == Some(Outcome::Commit)
}

/// A log in a simulated file, whose writes sometimes fail.
struct SimLog {
    file: File,
    world: Arc<Mutex<World>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Content {
    coordinator: Option<u64>,
    run: u64,
    commits: BTreeSet<TransactionId>,
}

impl SimLog {
    fn read(file: &File) -> io::Result<Content> {
        let bytes = file.read()?;
        Ok(if bytes.is_empty() { Content::default() } else { postcard::from_bytes(&bytes).unwrap() })
    }

    /// Updates the file without syncing it.
    fn update<T>(&self, change: impl FnOnce(&mut Content) -> T) -> io::Result<T> {
        let mut content = Self::read(&self.file)?;
        let output = change(&mut content);
        self.file.replace(&postcard::to_vec(&content).unwrap())?;
        Ok(output)
    }
}

impl Log for SimLog {
    async fn coordinator_id(&self, new: u64) -> io::Result<u64> {
        self.update(|content| *content.coordinator.get_or_insert(new))
    }

    async fn next_run(&self) -> io::Result<u64> {
        let run = self.update(|content| {
            content.run += 1;
            content.run
        })?;
        self.file.sync().await?;
        Ok(run)
    }

    async fn commits(&self) -> io::Result<Vec<TransactionId>> {
        let commits = Self::read(&self.file)?.commits;
        sim::count(RECOVERED, commits.len() as u64);
        Ok(commits.into_iter().collect())
    }

    async fn insert(&self, id: TransactionId) -> io::Result<()> {
        if elapsed() < HEALED && chance(0.1) {
            if chance(0.5) {
                self.update(|content| content.commits.insert(id))?;
            }
            return Err(io::Error::other("the disk has failed"));
        }

        self.world.lock().unwrap().transaction(id).is_logging = true;
        self.update(|content| content.commits.insert(id))?;
        self.file.sync().await?;

        let mut world = self.world.lock().unwrap();
        let transaction = world.transaction(id);
        transaction.is_logging = false;
        transaction.is_logged = true;
        Ok(())
    }

    async fn remove(&self, id: TransactionId) -> io::Result<()> {
        self.update(|content| content.commits.remove(&id))?;
        Ok(())
    }
}
