//! Stores the log and the state in [redb](https://docs.rs/redb). They are separate databases, so that
//! applying entries never waits for a log sync.
//!
//! Every acknowledged entry is on disk, because the log is synced before it reports an append to the engine.
//! The state is written together with its applied index, but is synced only about every thousand entries and
//! for each snapshot. The log keeps all entries since that sync, so that they can be replayed after a crash.
//!
//! A snapshot does not copy the state. It is a read transaction, which redb isolates from later writes, and
//! is read as it is sent. The receiver writes the chunks to staging tables, and swaps those in with one
//! transaction once all chunks have arrived.

mod application;
mod apply;
mod flaw;
mod format;
mod identity;
mod init;
mod inspection;
mod log_store;
mod log_tables;
mod reader;
mod recovery;
mod running_members;
mod snapshot;
mod state_machine;
mod state_tables;
mod tail;
mod worker;

use std::io;
use std::path::Path;
use std::sync::Arc;

use common::database;
use common::format::Unchecked;
use common::init::Setup;
use common::monitor::Monitor;
use openraft::type_config::alias::SnapshotOf;
use redb::backends::InMemoryBackend;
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

/// A snapshot that is being sent or received.
pub(crate) type Snapshot = SnapshotOf<Types, SnapshotData>;
/// The consensus engine, backed by this storage.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

/// Where a node keeps its log and its state.
pub struct Storage {
    log: Unchecked,
    state: Unchecked,
    pub(crate) monitor: Monitor,
    /// Whether I/O runs in Tokio tasks, as simulations require, instead of on dedicated threads.
    inline: bool,
    synced: bool,
    /// Whether the data is lost when the node stops.
    pub(crate) is_in_memory: bool,
    pub(crate) setup: Setup,
}

impl Storage {
    /// The names of the files in a node's directory.
    pub const FILES: [&str; 2] = [LOG_FILE, STATE_FILE];

    /// Opens the files in `directory`, creating the directory if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the directory or its files are inaccessible, belong to another program, or are in use by
    /// another process. Also fails if a file is corrupted, or if the disk has less than 4 MiB free.
    pub fn in_directory(directory: impl AsRef<Path>) -> io::Result<Self> {
        let directory = directory.as_ref();
        let setup = Setup::begin(directory, &Self::FILES)?;

        let open = |name| Unchecked::open(&directory.join(name)).map_err(|error| open_error(name, error));
        let storage = Self::new(open(LOG_FILE)?, open(STATE_FILE)?, Monitor::of(directory), false);

        database::check_room(directory)?;
        Ok(Self { setup, ..storage })
    }

    /// Creates in-memory storage, which is lost when the node stops. It needs no
    /// [`init`](Self::init).
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`on`](Self::on).
    pub fn in_memory() -> io::Result<Self> {
        let storage = Self::on(InMemoryBackend::new(), InMemoryBackend::new())?;
        Ok(Self { is_in_memory: true, ..storage })
    }

    /// Opens storage on custom backends, such as simulated disks. I/O runs in Tokio tasks instead of on
    /// threads, so that runs are reproducible.
    ///
    /// # Errors
    ///
    /// Fails if a backend contains something other than a database.
    pub fn on(log: impl StorageBackend, state: impl StorageBackend) -> io::Result<Self> {
        let log = Unchecked::on(log).map_err(io::Error::other)?;
        let state = Unchecked::on(state).map_err(io::Error::other)?;
        Ok(Self::new(log, state, Monitor::default(), true))
    }

    fn new(log: Unchecked, state: Unchecked, monitor: Monitor, inline: bool) -> Self {
        let log = log.monitored(&monitor);
        let state = state.monitored(&monitor);
        Self { log, state, monitor, inline, synced: true, is_in_memory: false, setup: Setup::default() }
    }

    /// Moves I/O to dedicated threads, for backends that block like real disks.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_threads(mut self) -> Self {
        self.inline = false;
        self
    }

    /// Injects the defect of acknowledging entries before the log is synced.
    pub(crate) fn unsynced(mut self) -> Self {
        self.synced = false;
        self
    }

    /// Opens the log and the state, after checking that they belong to `node`.
    pub(crate) fn open(
        self,
        node: u32,
        application: Arc<dyn Application>,
    ) -> io::Result<(LogStore, StateMachine)> {
        let log_file = self.log.activity();
        let state_file = self.state.activity();
        let (_, log, state) = format::open(self.log, self.state, Some(node), application.data_format())?;

        let worker = if self.inline { Worker::Inline(state_file) } else { Worker::thread("state")? };
        let machine = StateMachine::open(state, worker, self.monitor, application.clone())?;
        let log = LogStore::open(
            LogTables::new(log, self.synced),
            self.inline.then_some(log_file),
            machine.knowledge(),
            application,
        )?;

        let machine = machine.reading_from(&log);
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
            format!("{name}: {error} Another node is using this directory: stop it first")
        }
        error => format!("{name}: {error}"),
    })
}
