//! A node's persistent storage, in a [redb](https://docs.rs/redb) file.
//!
//! A dedicated thread performs the writes. It commits all queued writes in one transaction with a single sync
//! (group commit), so a thousand writes cost little more than one. Each writer waits until its own write is
//! on disk.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use common::database;
use common::format::{self, Found, Unchecked};
use common::init::{ALREADY_USED, CHECK_VOLUME, LOST, Setup};
use common::monitor::Monitor;
use gorums::membership::View;
use gorums::{NodeId, Status};
use redb::backends::InMemoryBackend;
use redb::{
    Database, DatabaseError, ReadTransaction, ReadableDatabase, StorageBackend, StorageError,
    WriteTransaction,
};
use tokio::sync::{mpsc, oneshot, watch};

use crate::proto::Range;
use crate::tables::{self, migration};

/// The maximum number of queued writes. Further writers wait for room in the queue.
const QUEUE: usize = 1024;
const FILE: &str = "storage.redb";

/// A handle to a node's disk. Clones share the same disk.
///
/// Dropping the last clone finishes the queued writes and closes the file.
#[derive(Clone)]
pub struct Disk {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    monitor: Monitor,
    setup: Setup,
    /// The writer thread and its queue. If this is `None`, each write runs in the caller's task.
    thread: Option<(mpsc::Sender<Job>, JoinHandle<()>)>,
}

struct Shared {
    database: Database,
    syncs: watch::Sender<u64>,
    /// The reason for the disk's failure, if any.
    failure: watch::Sender<Option<String>>,
}

/// One write within a transaction. Returns a callback to run once the transaction is on disk.
type Job = Box<dyn FnOnce(&WriteTransaction) -> Result<Done, redb::Error> + Send>;
type Done = Box<dyn FnOnce() + Send>;

/// The error returned when a node's data cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", .path.display())]
pub struct DiskError {
    path: PathBuf,
    reason: String,
}

impl Disk {
    /// The names of the files in a node's directory.
    pub const FILES: [&str; 1] = [FILE];

    /// Opens a node's data, creating the directory if necessary. Reads all data to detect corruption.
    ///
    /// A directory belongs to a node once it has been part of a store. Until then, any node may use it.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be used, belongs to another node or program, or is in use by another
    /// process. Also fails if the data is corrupted or in a newer format.
    pub fn open(directory: impl AsRef<Path>, node: NodeId) -> Result<Self, DiskError> {
        let directory = directory.as_ref();
        let path = directory.join(FILE);
        let failed = |reason: String| DiskError { path: path.clone(), reason };

        let setup = Setup::begin(directory, &Self::FILES)
            .map_err(|error| DiskError { path: directory.to_owned(), reason: error.to_string() })?;
        let file = Unchecked::open(&path).map_err(|error| failed(reason(error)))?;
        let found = file.check(&tables::FORMAT).map_err(|error| failed(error.to_string()))?;

        let owner = read(file.database(), |disk| match found {
            Found::Empty => Ok(None),
            // The other tables cannot be read until they have been migrated.
            Found::Unmarked => tables::number(disk, tables::NODE).map(Some),
            Found::Version(_) => tables::owner(disk),
        });
        if let Some(owner) = owner.map_err(|error| failed(error.to_string()))?
            && owner != u64::from(node.get())
        {
            return Err(failed(common::errors::belongs_to_other_node(owner, node)));
        }

        let monitor = Monitor::of(directory);
        let database = accept(file.monitored(&monitor), node).map_err(|error| failed(error.to_string()))?;
        database::check_room(directory).map_err(|error| failed(error.to_string()))?;

        let shared = Shared::new(database);
        let (jobs, queue) = mpsc::channel(QUEUE);
        let thread = thread::Builder::new().name("disk".to_owned()).spawn({
            let shared = shared.clone();
            move || {
                if panic::catch_unwind(AssertUnwindSafe(|| shared.run(queue))).is_err() {
                    shared.fail("the disk thread panicked: see stderr".to_owned());
                }
            }
        });
        let thread = thread.map_err(|error| failed(error.to_string()))?;

        Ok(Self { inner: Arc::new(Inner { shared, monitor, setup, thread: Some((jobs, thread)) }) })
    }

    /// Creates an in-memory disk. It needs no [`init`](Self::init).
    ///
    /// # Errors
    ///
    /// Fails if there is not enough memory.
    pub fn in_memory(node: NodeId) -> Result<Self, DiskError> {
        let disk = Self::on(InMemoryBackend::new(), node)?;
        disk.init()
            .map_err(|status| DiskError { path: "disk".into(), reason: status.message().to_owned() })?;
        Ok(disk)
    }

    /// Creates a disk on a custom storage backend. Writes do not use a separate thread, so tests can pause
    /// the clock.
    ///
    /// # Errors
    ///
    /// Fails if the backend does not contain a database, or is corrupted.
    pub fn on(disk: impl StorageBackend, node: NodeId) -> Result<Self, DiskError> {
        let failed = |reason| DiskError { path: "disk".into(), reason };
        let file = Unchecked::on(disk).map_err(|error| failed(reason(error)))?;
        let monitor = Monitor::default();
        let database = accept(file.monitored(&monitor), node).map_err(|error| failed(error.to_string()))?;
        let inner = Inner { shared: Shared::new(database), monitor, setup: Setup::default(), thread: None };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Declares that the node that will use this disk has never run with another one. Each initial member needs
    /// this once to [start a store](crate::Node::start). This method blocks until the declaration is on disk.
    ///
    /// Call this only on an operator's explicit request, and never as part of starting a node. If the node
    /// has in fact lost its data, it starts a second store, and acknowledged writes can be lost.
    ///
    /// # Errors
    ///
    /// Fails if the disk has been part of a store, if its node is known to have lost another disk, or if it
    /// has failed.
    pub fn init(&self) -> Result<(), Status> {
        if self.read(tables::owner)?.is_some() {
            return Err(Status::failed_precondition(ALREADY_USED));
        }
        if self.read(|disk| tables::number(disk, tables::LOST))? > 0 {
            return Err(Status::failed_precondition(LOST));
        }
        self.write_now(|disk| tables::set(disk, tables::VOUCHED, 1))
    }

    /// Waits until the disk fails, and returns the reason. After that, all writes fail.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped and the method called again.
    pub async fn failed(&self) -> String {
        let mut failure = self.inner.shared.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await;
        failure.ok().and_then(|failure| failure.clone()).unwrap_or_default()
    }

    /// Returns the monitor, which reports whether the disk is hung and how much space is free.
    pub fn monitor(&self) -> &Monitor {
        &self.inner.monitor
    }

    /// Returns the state of the node's setup, which says what a new node is waiting for.
    pub fn setup(&self) -> &Setup {
        &self.inner.setup
    }

    /// Counts the keys for which any of the `others` has a newer version. This reads all of their keys.
    ///
    /// # Errors
    ///
    /// Fails if one of the disks has failed.
    pub fn keys_behind<'a>(&self, others: impl IntoIterator<Item = &'a Self>) -> Result<usize, Status> {
        let mut keys = BTreeSet::new();
        for other in others {
            let mut versions = Vec::new();
            other.read(|disk| {
                tables::visit(disk, &Range::default(), |key, version, _| {
                    versions.push((key.to_vec(), version));
                    Ok(true)
                })
            })?;

            for (key, version) in versions {
                if self.read(|disk| tables::get(disk, &key, false))?.version < Some(version) {
                    keys.insert(key);
                }
            }
        }
        Ok(keys.len())
    }

    /// Returns whether writes may block for a long time.
    pub(crate) fn may_block(&self) -> bool {
        self.inner.thread.is_some()
    }

    /// Returns the number of commits. Each commit contains all writes that arrived during the previous one.
    pub(crate) fn syncs(&self) -> u64 {
        *self.inner.shared.syncs.borrow()
    }

    /// Waits until the number of commits has reached `least`.
    pub(crate) async fn wait_for_syncs(&self, least: u64) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.inner.shared.syncs.subscribe().wait_for(|syncs| *syncs >= least).await;
    }

    /// Reads from the latest committed state.
    pub(crate) fn read<T>(
        &self,
        work: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, Status> {
        read(&self.inner.shared.database, work).map_err(|error| {
            self.inner.shared.fail(error.to_string());
            self.inner.shared.status()
        })
    }

    /// Runs `work` as part of a transaction, and returns its result once the transaction is on disk.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `work` either runs to completion or does not run at all.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, Status> {
        let (job, result) = job(work);
        if let Some((jobs, _)) = &self.inner.thread {
            // If the thread has exited, the job is dropped along with the result's sender, so the wait below
            // fails.
            drop(jobs.send(job).await);
        } else {
            for file in self.inner.monitor.files() {
                file.writable().await;
            }
            self.inner.shared.commit(vec![job]);
        }

        result.await.map_err(|_| self.inner.shared.status())
    }

    /// Like [`write`](Self::write), but blocks the calling thread.
    pub(crate) fn write_now<T: Send + 'static>(
        &self,
        work: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, Status> {
        let (job, mut result) = job(work);
        self.inner.shared.commit(vec![job]);
        result.try_recv().map_err(|_| self.inner.shared.status())
    }

    /// Marks the disk as failed, which stops the node with the given reason.
    pub(crate) fn fail(&self, reason: String) {
        self.inner.shared.fail(reason);
    }
}

fn accept(file: Unchecked, node: NodeId) -> Result<Database, format::Error> {
    let database = file.accept(&tables::FORMAT, |disk, found| match found {
        Found::Empty => tables::create(disk, node.get()),
        Found::Unmarked | Found::Version(_) => migration::begin(disk),
    })?;
    migration::finish(&database)?;
    Ok(database)
}

fn read<T>(
    database: &Database,
    work: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
) -> Result<T, redb::Error> {
    work(&database.begin_read()?)
}

/// Reads a stopped node's data, without needing write access.
pub(crate) fn read_stopped<T>(
    directory: &Path,
    work: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
) -> Result<T, DiskError> {
    let path = directory.join(FILE);
    let open = || -> Result<T, Box<dyn std::error::Error>> {
        if path.metadata()?.len() == 0 {
            return Err("the file is empty".into());
        }

        let file = Unchecked::open_read_only(&path).map_err(|error| match error {
            DatabaseError::DatabaseAlreadyOpen => "the node is still running: stop it first".to_owned(),
            error => format!("{error}: use another node's directory"),
        })?;
        if file.check(&tables::FORMAT)? == Found::Unmarked {
            // The file is read-only, so the migration takes place only in memory.
            let disk = file.database().begin_write()?;
            migration::begin(&disk)?;
            disk.commit()?;
        }

        let disk = file.database().begin_read()?;
        let state: Option<Vec<u8>> = tables::message(&disk, tables::MEMBERSHIP)?;
        let view = state.map(|state| View::from_saved(&state)).transpose()?.unwrap_or_default();
        let own = tables::number(&disk, tables::NODE)?;
        let is_member = tables::number(&disk, tables::READY)? > 0
            && view.members().any(|(id, _)| u64::from(id.get()) == own);

        if !is_member {
            let (keys, _) = tables::count(&disk, tables::DELETED)?;
            if keys == 0 {
                return Err(format!(
                    "node {own} is not a member of a store, and has no keys: use a member's directory"
                )
                .into());
            }
            tracing::warn!(
                "node {own} had left the store or had not finished joining it: any number of keys may be \
                 missing"
            );
        }

        Ok(work(&disk)?)
    };

    open().map_err(|error| DiskError { path: path.clone(), reason: error.to_string() })
}

fn job<T: Send + 'static>(
    work: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error> + Send + 'static,
) -> (Job, oneshot::Receiver<T>) {
    let (done, result) = oneshot::channel();
    let job = move |transaction: &WriteTransaction| {
        let value = work(transaction)?;
        // The caller may have stopped waiting for the result.
        Ok(Box::new(move || drop(done.send(value))) as Done)
    };
    (Box::new(job), result)
}

impl Shared {
    fn new(database: Database) -> Arc<Self> {
        Arc::new(Self { database, syncs: watch::Sender::new(0), failure: watch::Sender::new(None) })
    }

    /// Commits queued writes until the last handle is dropped.
    fn run(&self, mut queue: mpsc::Receiver<Job>) {
        while let Some(first) = queue.blocking_recv() {
            let mut jobs = vec![first];
            while jobs.len() < QUEUE
                && let Ok(job) = queue.try_recv()
            {
                jobs.push(job);
            }
            self.commit(jobs);
        }
    }

    /// Runs `jobs` in a single transaction. Does nothing if the disk has failed.
    fn commit(&self, jobs: Vec<Job>) {
        if self.failure.borrow().is_some() {
            return;
        }

        let committed = || {
            let transaction = self.database.begin_write()?;
            let done = jobs.into_iter().map(|job| job(&transaction)).collect::<Result<Vec<_>, _>>()?;
            transaction.commit()?;
            Ok::<_, redb::Error>(done)
        };

        match committed() {
            Ok(done) => {
                self.syncs.send_modify(|syncs| *syncs += 1);
                for done in done {
                    done();
                }
            }
            Err(error) => self.fail(error.to_string()),
        }
    }

    fn fail(&self, reason: String) {
        // Keep the first reason, because later failures follow from it.
        self.failure.send_modify(|failure| _ = failure.get_or_insert(reason));
    }

    /// Returns the error that callers get after the disk has failed. Their writes may or may not be on disk.
    fn status(&self) -> Status {
        let reason = self.failure.borrow().clone().unwrap_or_default();
        Status::internal(format!("this node's disk has failed: {reason}"))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some((jobs, thread)) = self.thread.take() {
            drop(jobs);
            // The thread catches its own panics.
            let _ = thread.join();
        }
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("syncs", &self.syncs()).finish_non_exhaustive()
    }
}

/// Explains why a file could not be opened, and what to do.
fn reason(error: DatabaseError) -> String {
    match error {
        DatabaseError::DatabaseAlreadyOpen => "the file is in use by another process".to_owned(),
        DatabaseError::Storage(StorageError::Corrupted(what)) => damaged(&what),
        DatabaseError::Storage(StorageError::Io(error))
            if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
        {
            damaged(&error.to_string())
        }
        error => error.to_string(),
    }
}

fn damaged(what: &str) -> String {
    format!("the file is damaged: {what}. {}", how_to_replace("this node"))
}

/// Returns the error message for a node that was a member, but now has an empty disk.
pub(crate) fn lost_disk(own: u32) -> String {
    format!(
        "node {own} has lost its disk, including writes that it had acknowledged. {CHECK_VOLUME}. Keep \
         the new directory if it has served clients. {}",
        how_to_replace(&format!("node {own}"))
    )
}

/// Returns instructions for replacing a node whose data is unusable.
pub(crate) fn how_to_replace(node: &str) -> String {
    format!(
        "Start a node with a new id and an empty directory, and replace {node} with `storage replace`. If a \
         majority of the members is lost, stop a healthy node, back it up with \
         `storage backup <file> --from <directory>`, and populate a new store with \
         `storage restore <file>`; if no healthy node is left, restore your last backup"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_disk_rejects_writes() {
        let disk = Disk::in_memory(NodeId::new(1).unwrap()).unwrap();
        disk.write(|_| Ok(())).await.unwrap();
        let syncs = disk.syncs();

        disk.fail("it is broken".to_owned());

        assert!(disk.write(|_| Ok(())).await.unwrap_err().message().contains("it is broken"));
        assert_eq!(disk.syncs(), syncs);
    }
}
