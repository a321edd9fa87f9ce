//! Two-phase commit with presumed abort: either all participants apply a change, or none does.
//!
//! A transaction commits when its record reaches the coordinator's [`Log`]. Aborts are not logged, so a
//! prepared transaction that is neither running nor in the log has aborted. Participants never decide on
//! their own: one that has voted yes stays prepared until the coordinator reaches it.
//!
//! To use it, implement [`Log`] for the [`Coordinator`] and [`Participant`] for your database. [`Store`] is
//! an in-memory participant. Several coordinators can share participants, if each has its own log.
//!
//! | [`transact`](Coordinator::transact) | the transaction |
//! |---|---|
//! | returns `Ok` | has committed. An unreachable participant applies it when it comes back |
//! | returns [`Error::Aborted`] | has no effect, so you can run it again |
//! | returns [`Error::Unknown`] | commits if the coordinator can repeat the log write, or finds the record after a restart. Otherwise, it aborts |
//! | is dropped | continues in its own task, and may commit |
//!
//! # Outcomes and recovery
//!
//! Each outcome is an uncancellable call, so it reaches the other participants even if one is down. The abort
//! is not sent from a drop guard: if the caller gave up during the log write, the guard would abort a
//! transaction that the log has committed. Instead, the whole transaction runs in its own task. Its record is
//! deleted once every participant has acknowledged the commit.
//!
//! A participant can still miss the outcome, for example because the coordinator crashes. Recovery therefore
//! runs at startup and then every second. It asks the participants for their prepared transactions, aborts
//! those that are neither running nor committing, and repeats the unfinished commits.
//!
//! # A log in a SQL database
//!
//! A statement that times out may still complete later. If it inserts a commit record after a new run has
//! read the log, that run aborts the transaction and the next one commits it. [`Log::next_run`] must
//! therefore *fence* all earlier runs. In Postgres, with one pair of tables per coordinator:
//!
//! ```sql
//! CREATE TABLE current_run AS SELECT NULL::bigint AS coordinator, 0::bigint AS run;
//! CREATE TABLE commits (run bigint, number bigint, PRIMARY KEY (run, number));
//!
//! -- coordinator_id
//! UPDATE current_run SET coordinator = COALESCE(coordinator, $1) RETURNING coordinator;
//!
//! -- next_run: keep the result in your `Log`.
//! UPDATE current_run SET run = run + 1 RETURNING run;
//!
//! -- insert: $1 and $2 are the transaction's run and number, and $3 is the result of `next_run`.
//! -- Return an error unless the statement affects one row.
//! INSERT INTO commits SELECT $1, $2 FROM current_run WHERE run = $3 FOR SHARE
//! ON CONFLICT (run, number) DO UPDATE SET number = excluded.number;
//! ```
//!
//! `FOR SHARE` makes `next_run` wait for the inserts that are under way, and any later insert of the old run
//! finds no matching row. `$3` differs from `$1` when recovery repeats an earlier run's commit. Run `commits`
//! on the primary, because a replica may lag.
//!
//! # Limitations
//!
//! Two-phase commit blocks: no transaction commits while a participant is down, and prepared transactions
//! keep their locks while their coordinator is down. If a coordinator's log is lost, nobody knows their
//! outcomes, so they stay prepared until an operator finishes them.
//!
//! If the participants are overloaded, the excess transactions abort. Admission control cannot see your
//! `Log`, so if that is the bottleneck, limit the number of concurrent `transact` calls.

use std::collections::BTreeMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use gorums::testing::sim;
use gorums::{Configuration, QuorumError, Status};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// The pause between two searches for unfinished transactions. A participant that has missed an outcome stays
/// prepared for about this long after it is reachable again.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a transaction. No id is used twice, even after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionId {
    /// The coordinator that decides the transaction.
    pub coordinator: u64,
    /// Increases each time the coordinator starts.
    pub run: u64,
    /// Increases with each transaction of a run.
    pub number: u64,
}

/// The effect of a transaction. Replace this type with your application's changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The key to set.
    pub key: String,
    /// The key's new value.
    pub value: String,
}

/// The coordinator's decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Apply the change.
    Commit,
    /// Discard the change.
    Abort,
}

/// A node that takes part in transactions. Each handler must be atomic, and may reply only when its effect is
/// durable.
#[gorums::service(package = "protocols.commit", codec = "postcard")]
pub trait Participant {
    /// Promises that the change can be committed. An error is a vote to abort. On a conflict, return an error
    /// instead of waiting, because the other transaction's `finish` may be queued behind this request.
    ///
    /// This method is not `idempotent`: a resent request could prepare a finished transaction again.
    #[quorumcall]
    async fn prepare(&self, id: TransactionId, change: Change) -> Result<(), Status>;

    /// Applies or discards a prepared change. Does nothing if the transaction is not prepared here.
    #[quorumcall(idempotent)]
    async fn finish(&self, id: TransactionId, outcome: Outcome) -> Result<(), Status>;

    /// Lists the transactions that are prepared, but not finished.
    #[quorumcall(idempotent)]
    async fn in_doubt(&self) -> Result<Vec<TransactionId>, Status>;
}

/// The coordinator's durable state, such as a database table. Calls for different transactions may overlap.
///
/// Only one coordinator may use a log at a time. Enforce this, for example with a file lock that is held
/// until the log is dropped.
///
/// Give each call a timeout, because recovery and [`Coordinator::close`] wait for it. A panic in `insert` or
/// `remove` counts as an error.
pub trait Log: Send + Sync + 'static {
    /// Stores `new` as the coordinator's id unless the log already has one, and returns the stored id.
    ///
    /// The id must be durable once [`next_run`](Self::next_run) has returned. It is below 2⁶³, so it fits in
    /// a signed column.
    fn coordinator_id(&self, new: u64) -> impl Future<Output = io::Result<u64>> + Send;

    /// Durably increments a counter, and returns its new value.
    ///
    /// **Once this returns, no `insert` of an earlier run may take effect,** not even one that has timed out.
    /// Otherwise, this run aborts a transaction that the next run commits. The [module's docs](self) show
    /// how a SQL table fences earlier runs.
    fn next_run(&self) -> impl Future<Output = io::Result<u64>> + Send;

    /// Lists the commit records.
    fn commits(&self) -> impl Future<Output = io::Result<Vec<TransactionId>>> + Send;

    /// Writes a commit record, and returns when it is durable. If the record already exists, write and sync
    /// it again, because the earlier sync may have failed.
    fn insert(&self, id: TransactionId) -> impl Future<Output = io::Result<()>> + Send;

    /// Deletes a commit record, if it exists. This does not need a sync.
    fn remove(&self, id: TransactionId) -> impl Future<Output = io::Result<()>> + Send;
}

/// Why a transaction was not reported as committed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A participant voted no, or did not vote in time. No participant will apply the change.
    #[error("the transaction was aborted")]
    Aborted(#[source] QuorumError),
    /// The log write failed, but may have reached the disk. Recovery will either commit or abort the
    /// transaction, so do not simply run it again.
    #[error("the outcome of the transaction is unknown")]
    Unknown(#[source] io::Error),
}

/// Runs transactions, and finishes those that a crash or an outage has interrupted.
#[derive(Debug)]
pub struct Coordinator<L> {
    shared: Arc<Shared<L>>,
    tasks: TaskTracker,
    stop_recovery: DropGuard,
}

impl<L: Log> Coordinator<L> {
    /// Reads the log, and starts recovery in the background.
    ///
    /// After a restart, pass the same log and participants. Recovery relies on the configuration's timeout to
    /// get past a hung participant.
    pub async fn start(log: L, participants: Configuration) -> io::Result<Self> {
        // The id belongs to the log. With another log's id, recovery would abort what that log has committed.
        let id = log.coordinator_id(sim::random(..1 << 63)).await?;
        let run = log.next_run().await?;
        let commits = log.commits().await?;

        let state = State {
            latest: TransactionId { coordinator: id, run, number: 0 },
            unfinished: commits.into_iter().map(|id| (id, Phase::Committing)).collect(),
        };
        let shared = Arc::new(Shared { log, participants, state: Mutex::new(state) });

        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        tasks.spawn(shared.clone().recover_until(stop.clone()));
        Ok(Self { shared, tasks, stop_recovery: stop.drop_guard() })
    }

    /// Applies a change on all participants, or on none. After a success, a participant that was unreachable
    /// applies the change when it comes back.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the transaction continues, and may commit.
    pub async fn transact(&self, change: Change) -> Result<(), Error> {
        // A caller that gives up cannot interrupt a spawned task.
        let task = self.tasks.spawn(self.shared.clone().run(change));
        task.await.map_err(|error| Error::Unknown(error.into()))?
    }

    /// Waits for the running transactions, and then closes the configuration. Await this before the process
    /// exits. Otherwise, participants may stay prepared until the coordinator starts again.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the running transactions continue, and keep the log open until they end.
    pub async fn close(self) {
        drop(self.stop_recovery);
        self.tasks.close();
        self.tasks.wait().await;
        self.shared.participants.close().await;
    }
}

#[derive(Debug)]
struct Shared<L> {
    log: L,
    participants: Configuration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    latest: TransactionId,
    /// The transactions that recovery must not abort.
    unfinished: BTreeMap<TransactionId, Phase>,
}

impl State {
    /// Returns whether recovery may abort a prepared transaction. If this run is still alive after it has
    /// been replaced, it must leave the transactions of later runs alone.
    fn is_orphan(&self, id: TransactionId) -> bool {
        let is_own = id.coordinator == self.latest.coordinator && id.run <= self.latest.run;
        is_own && !self.unfinished.contains_key(&id)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The transaction's own task is still running.
    Running,
    /// The commit record may be in the log, so recovery has to complete the commit.
    Committing,
}

impl<L: Log> Shared<L> {
    async fn run(self: Arc<Self>, change: Change) -> Result<(), Error> {
        let id = self.begin();
        if let Err(error) = self.participants.prepare(id, change).all().await {
            // A call that was shed has reached no participant, and its abort would only add to the overload.
            self.state().unfinished.remove(&id);
            if !error.is_overloaded() {
                self.abort(id);
            }
            return Err(Error::Aborted(error));
        }

        let logged = self.commit(id).await;
        self.leave_to_recovery(id);
        logged.map_err(Error::Unknown)
    }

    async fn commit(&self, id: TransactionId) -> io::Result<()> {
        // A failed write may still have reached the disk, so neither outcome is safe to send.
        catch_panic(|| self.log.insert(id)).await?;

        // The record is needed until every participant has acknowledged the commit.
        let finished = self.participants.finish(id, Outcome::Commit).uncancellable().all().await;
        if finished.is_ok() && catch_panic(|| self.log.remove(id)).await.is_ok() {
            self.state().unfinished.remove(&id);
        }
        Ok(())
    }

    fn abort(&self, id: TransactionId) {
        drop(self.participants.finish(id, Outcome::Abort).uncancellable().send());
    }

    fn begin(&self) -> TransactionId {
        let mut state = self.state();
        state.latest.number += 1;

        let id = state.latest;
        state.unfinished.insert(id, Phase::Running);
        id
    }

    /// Marks a transaction as committing, so that recovery retries its commit. Does nothing if the
    /// transaction has finished.
    fn leave_to_recovery(&self, id: TransactionId) {
        if let Some(phase) = self.state().unfinished.get_mut(&id) {
            *phase = Phase::Committing;
        }
    }

    async fn recover_until(self: Arc<Self>, stop: CancellationToken) {
        loop {
            self.abort_orphans().await;
            self.retry_commits().await;

            if timeout(RECOVERY_INTERVAL, stop.cancelled()).await.is_ok() {
                return;
            }
        }
    }

    /// Aborts this coordinator's prepared transactions that are neither running nor committing.
    async fn abort_orphans(&self) {
        let mut replies = self.participants.in_doubt().essential(true).send();
        while let Some(reply) = replies.next().await {
            // Ignore errors, because an unreachable participant is asked again in the next round. A
            // transaction may have committed everywhere since the reply was sent. Aborting it is harmless,
            // because no participant still has it prepared.
            for id in reply.result.unwrap_or_default() {
                if self.state().is_orphan(id) {
                    self.abort(id);
                }
            }
        }
    }

    /// Repeats the unfinished commits, including the log write: a record that was read after a crash, or
    /// whose write failed, may not be durable yet. A commit that fails again is retried in the next round.
    async fn retry_commits(&self) {
        let mut commits = self.state().unfinished.clone();
        commits.retain(|_, phase| *phase == Phase::Committing);

        join_all(commits.into_keys().map(|id| self.commit(id))).await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Turns a panic in the log into an error, so that it neither strands a transaction nor ends recovery.
async fn catch_panic<F: Future<Output = io::Result<()>>>(call: impl FnOnce() -> F) -> io::Result<()> {
    let result = AssertUnwindSafe(async { call().await }).catch_unwind().await;
    result.unwrap_or_else(|_| Err(io::Error::other("the log panicked")))
}

/// A participant that keeps a key-value store in memory. In production, implement [`Participant`] on your
/// database, because a participant must not forget a vote or a commit when it restarts.
#[derive(Clone, Debug, Default)]
pub struct Store(Arc<Mutex<Tables>>);

#[derive(Debug, Default)]
struct Tables {
    values: BTreeMap<String, String>,
    prepared: BTreeMap<TransactionId, Change>,
}

impl Store {
    /// Returns a key's committed value. Fails while a prepared transaction may be changing it.
    pub fn get(&self, key: &str) -> Result<Option<String>, Status> {
        let tables = self.tables();
        tables.check_unlocked(key)?;
        Ok(tables.values.get(key).cloned())
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tables {
    fn check_unlocked(&self, key: &str) -> Result<(), Status> {
        if self.prepared.values().any(|change| change.key == key) {
            return Err(Status::aborted("a prepared transaction has locked the key"));
        }
        Ok(())
    }
}

impl Participant for Store {
    async fn prepare(&self, id: TransactionId, change: Change) -> Result<(), Status> {
        let mut tables = self.tables();
        tables.check_unlocked(&change.key)?;
        tables.prepared.insert(id, change);
        Ok(())
    }

    async fn finish(&self, id: TransactionId, outcome: Outcome) -> Result<(), Status> {
        let mut tables = self.tables();
        if let Some(change) = tables.prepared.remove(&id)
            && outcome == Outcome::Commit
        {
            tables.values.insert(change.key, change.value);
        }
        Ok(())
    }

    async fn in_doubt(&self) -> Result<Vec<TransactionId>, Status> {
        Ok(self.tables().prepared.keys().copied().collect())
    }
}
