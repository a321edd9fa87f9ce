//! Checks that transactions finish atomically with a log that is slow, fails late or panics.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use gorums::Server;
use gorums::testing::Cluster;
use protocols::commit::{Change, Coordinator, Error, Log, ParticipantServer, Store, TransactionId};
use test_support::{MINUTE, SECOND};
use tokio::time::{sleep, timeout};

/// How long the database driver waits for a statement, which continues to run afterwards.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Database {
    coordinator: OnceLock<u64>,
    run: AtomicU64,
    commits: Mutex<BTreeSet<TransactionId>>,
    insert_time: Mutex<Duration>,
    /// The number of upcoming `insert` calls that panic.
    insert_panics: AtomicU32,
    /// The number of upcoming `remove` calls that panic.
    remove_panics: AtomicU32,
}

/// A log that fences earlier runs, like the SQL statements in the docs of `commit.rs`.
struct Table {
    database: Arc<Database>,
    run: AtomicU64,
}

impl Log for Table {
    async fn coordinator_id(&self, new: u64) -> io::Result<u64> {
        Ok(*self.database.coordinator.get_or_init(|| new))
    }

    async fn next_run(&self) -> io::Result<u64> {
        let run = self.database.run.fetch_add(1, Relaxed) + 1;
        self.run.store(run, Relaxed);
        Ok(run)
    }

    async fn commits(&self) -> io::Result<Vec<TransactionId>> {
        Ok(self.database.commits.lock().unwrap().iter().copied().collect())
    }

    async fn insert(&self, id: TransactionId) -> io::Result<()> {
        panic_if_due(&self.database.insert_panics);

        let database = self.database.clone();
        let run = self.run.load(Relaxed);
        let duration = *database.insert_time.lock().unwrap();
        let statement = tokio::spawn(async move {
            sleep(duration).await;
            if database.run.load(Relaxed) != run {
                return Err(io::Error::other("a later run has started"));
            }

            database.commits.lock().unwrap().insert(id);
            Ok(())
        });
        timeout(DRIVER_TIMEOUT, statement).await??
    }

    async fn remove(&self, id: TransactionId) -> io::Result<()> {
        panic_if_due(&self.database.remove_panics);
        self.database.commits.lock().unwrap().remove(&id);
        Ok(())
    }
}

fn panic_if_due(remaining: &AtomicU32) {
    let is_due = remaining.try_update(Relaxed, Relaxed, |count| count.checked_sub(1)).is_ok();
    assert!(!is_due, "the log has a bug");
}

struct Fixture {
    cluster: Cluster,
    stores: [Store; 3],
    database: Arc<Database>,
}

impl Fixture {
    async fn start() -> Self {
        let stores: [Store; 3] = Default::default();
        let served = stores.clone();
        let cluster = Cluster::in_memory(3, move |id| {
            Server::builder().add_service(ParticipantServer::new(served[id.get() as usize - 1].clone()))
        });
        Self { cluster: cluster.await, stores, database: Arc::default() }
    }

    async fn coordinator(&mut self) -> Coordinator<Table> {
        let log = Table { database: self.database.clone(), run: AtomicU64::new(0) };
        Coordinator::start(log, self.cluster.configuration()).await.unwrap()
    }

    /// Waits for recovery, and checks that the transaction has ended in the same way everywhere.
    async fn assert_finished(&self, has_committed: bool) {
        sleep(MINUTE).await;

        for store in &self.stores {
            assert_eq!(store.get("key").unwrap().is_some(), has_committed);
        }
        assert!(self.database.commits.lock().unwrap().is_empty());
    }
}

fn change() -> Change {
    Change { key: "key".into(), value: "value".into() }
}

#[tokio::test(start_paused = true)]
async fn recovery_waits_for_a_slow_log_write() {
    let mut fixture = Fixture::start().await;
    *fixture.database.insert_time.lock().unwrap() = DRIVER_TIMEOUT / 2;
    let coordinator = fixture.coordinator().await;

    coordinator.transact(change()).await.unwrap();

    fixture.assert_finished(true).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_outlasts_panics_in_insert() {
    let mut fixture = Fixture::start().await;
    fixture.database.insert_panics.store(3, Relaxed);
    let coordinator = fixture.coordinator().await;

    let result = coordinator.transact(change()).await;

    assert!(matches!(result, Err(Error::Unknown(_))), "{result:?}");
    fixture.assert_finished(true).await;
}

#[tokio::test(start_paused = true)]
async fn recovery_outlasts_panics_in_remove() {
    let mut fixture = Fixture::start().await;
    fixture.database.remove_panics.store(3, Relaxed);
    let coordinator = fixture.coordinator().await;

    coordinator.transact(change()).await.unwrap();

    fixture.assert_finished(true).await;
}

#[tokio::test(start_paused = true)]
async fn fenced_log_write_does_not_split_a_transaction() {
    let mut fixture = Fixture::start().await;
    *fixture.database.insert_time.lock().unwrap() = 3 * DRIVER_TIMEOUT;
    let first = fixture.coordinator().await;
    first.transact(change()).await.unwrap_err();

    // The second run aborts the transaction on two participants, while the write is still under way.
    fixture.cluster.kill(3).await;
    first.close().await;
    *fixture.database.insert_time.lock().unwrap() = SECOND;
    let second = fixture.coordinator().await;
    sleep(MINUTE).await;
    second.close().await;

    fixture.cluster.start(3).await;
    let _third = fixture.coordinator().await;

    fixture.assert_finished(false).await;
}

#[tokio::test(start_paused = true)]
async fn earlier_run_that_is_still_alive_does_not_abort_later_transactions() {
    let mut fixture = Fixture::start().await;
    *fixture.database.insert_time.lock().unwrap() = DRIVER_TIMEOUT / 2;
    let _first = fixture.coordinator().await;
    let second = fixture.coordinator().await;

    second.transact(change()).await.unwrap();

    fixture.assert_finished(true).await;
}

#[tokio::test(start_paused = true)]
async fn coordinator_with_another_log_does_not_abort_running_transactions() {
    let mut fixture = Fixture::start().await;
    *fixture.database.insert_time.lock().unwrap() = DRIVER_TIMEOUT / 2;
    let coordinator = fixture.coordinator().await;
    let other_log = Table { database: Arc::default(), run: AtomicU64::new(0) };
    let _other = Coordinator::start(other_log, fixture.cluster.configuration()).await.unwrap();

    coordinator.transact(change()).await.unwrap();

    fixture.assert_finished(true).await;
}
