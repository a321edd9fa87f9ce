//! The log and the state, in [redb](https://docs.rs/redb): two databases, so that applying never waits for the disk.
//!
//! What is acknowledged is on disk: the log is synced before the engine is told so. The state is written without waiting
//! for the disk, together with the index up to which it was applied, and synced every thousand entries and with each
//! snapshot; the log is kept from there on, so that what a crash takes from the state is applied again.
//!
//! The state has no copy in snapshots: a snapshot is a read transaction, which redb keeps stable while others write, and
//! is read from when it is sent. The receiver writes the chunks into tables beside its own, and swaps them in one
//! transaction when all are there.

mod application;
mod apply;
mod flaw;
mod format;
mod identity;
mod inspection;
mod log_store;
mod log_tables;
mod reader;
mod recovery;
mod snapshot;
mod state_machine;
mod state_tables;
mod tail;
mod worker;

use std::io;
use std::path::Path;
use std::sync::Arc;

use common::database;
use common::format::{Unchecked, prepare_directory};
use common::monitor::Monitor;
use openraft::type_config::alias::SnapshotOf;
use redb::{DatabaseError, StorageBackend, StorageError};

pub use self::application::{Application, ApplicationState, NoApplication};
pub(crate) use self::flaw::Flaw;
pub(crate) use self::format::RAFT;
use self::format::{LOG_FILE, STATE_FILE};
pub(crate) use self::identity::REPLACE;
pub use self::inspection::Inspection;
pub(crate) use self::log_store::LogStore;
use self::log_tables::LogTables;
pub(crate) use self::reader::{StateReader, Updated};
pub use self::recovery::Recovered;
pub(crate) use self::recovery::recovery_advice;
pub(crate) use self::snapshot::{Position, SnapshotData, Stage};
pub(crate) use self::state_machine::StateMachine;
use self::worker::Worker;
use crate::types::Types;

/// A snapshot on its way.
pub(crate) type Snapshot = SnapshotOf<Types, SnapshotData>;
/// The consensus engine on this storage.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

/// Where a node keeps its log and its state.
pub struct Storage {
    log: Unchecked,
    state: Unchecked,
    pub(crate) monitor: Monitor,
    /// Whether reads and writes take place in tasks, as a simulation needs it, and not in threads.
    inline: bool,
    synced: bool,
}

impl Storage {
    /// Files in a directory, which is made if need be.
    ///
    /// # Errors
    ///
    /// The directory or the files cannot be used, or belong to another program or to a process that runs; a file was altered; or
    /// the disk has less than 4 MiB left.
    pub fn in_directory(directory: impl AsRef<Path>) -> io::Result<Self> {
        let directory = directory.as_ref();
        prepare_directory(directory, &[LOG_FILE, STATE_FILE])?;
        let open = |name| Unchecked::open(&directory.join(name)).map_err(|error| open_error(name, error));
        let storage = Self::new(open(LOG_FILE)?, open(STATE_FILE)?, Monitor::of(directory), false);
        database::check_room(directory)?;
        Ok(storage)
    }

    /// Gone when the node is.
    ///
    /// # Errors
    ///
    /// As [`on`](Self::on).
    pub fn in_memory() -> io::Result<Self> {
        Self::on(redb::backends::InMemoryBackend::new(), redb::backends::InMemoryBackend::new())
    }

    /// On disks of another kind, as in a simulation. Reads and writes take place in tasks: no thread
    /// takes part, so that a run can be repeated.
    ///
    /// # Errors
    ///
    /// What is on a disk is not a database.
    pub fn on(log: impl StorageBackend, state: impl StorageBackend) -> io::Result<Self> {
        let log = Unchecked::on(log).map_err(io::Error::other)?;
        let state = Unchecked::on(state).map_err(io::Error::other)?;
        Ok(Self::new(log, state, Monitor::default(), true))
    }

    fn new(log: Unchecked, state: Unchecked, monitor: Monitor, inline: bool) -> Self {
        Self { log: log.monitored(&monitor), state: state.monitored(&monitor), monitor, inline, synced: true }
    }

    /// Reads and writes in threads of their own, as on disks that take time.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_threads(mut self) -> Self {
        self.inline = false;
        self
    }

    /// Acknowledges before the log is synced: a defect.
    pub(crate) fn unsynced(mut self) -> Self {
        self.synced = false;
        self
    }

    /// Opens both for this node, and no other.
    pub(crate) fn open(
        self,
        node: u32,
        application: Arc<dyn Application>,
    ) -> io::Result<(LogStore, StateMachine)> {
        let (log_file, state_file) = (self.log.activity(), self.state.activity());
        let (_, log, state) = format::open(self.log, self.state, Some(node), application.data_format())?;
        let worker = if self.inline { Worker::Inline(state_file) } else { Worker::thread("state")? };
        let machine = StateMachine::open(state, worker, self.monitor, application.clone())?;
        let log = LogStore::open(
            LogTables::new(log, self.synced),
            self.inline.then_some(log_file),
            machine.knowledge(),
            application,
        )?;
        Ok((log, machine))
    }
}

impl std::fmt::Debug for Storage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Storage").field("inline", &self.inline).finish_non_exhaustive()
    }
}

/// Explains why the file with this name cannot be opened.
fn open_error(name: &str, error: DatabaseError) -> io::Error {
    io::Error::other(match error {
        DatabaseError::Storage(StorageError::Corrupted(what)) => {
            format!("{name} is damaged: {what}. {REPLACE}")
        }
        DatabaseError::DatabaseAlreadyOpen => {
            format!("{name}: {error} A node runs on this directory: stop it first")
        }
        error => format!("{name}: {error}"),
    })
}
