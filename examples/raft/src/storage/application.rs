//! The application's part of the replicated state.

use std::io;

use bytes::Bytes;
use redb::{ReadableTable, Table};

use crate::storage::format::RAFT;

/// An application's state machine, which is replicated through the same log as the key-value store.
///
/// Commands are submitted with [`Node::propose`](crate::Node::propose), and every node applies them in the
/// same order. The state is a table of byte keys and values, and is included in snapshots.
pub trait Application: Send + Sync + 'static {
    /// Applies a command, and returns the reply for its proposer.
    ///
    /// This must be deterministic: it may depend only on the state and the command, not on clocks or
    /// randomness. It runs in a transaction, which is rolled back if it fails.
    ///
    /// # Errors
    ///
    /// Return only errors from `state`, because any error stops the node permanently. Report an invalid
    /// command in the reply instead.
    fn apply(&self, state: &mut ApplicationState<'_, '_>, command: Bytes) -> io::Result<Bytes>;

    /// Returns the name that identifies this application's data. A node rejects data with a different name,
    /// so choose it before the first start. The default, `None`, uses the name `raft`.
    fn data_format(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether a command counts as a write. By default, all commands do. A node that has lost an
    /// acknowledged write is rejected permanently, but a node that has lost only other commands catches up.
    ///
    /// Return false for a command that only prepares for later calls, such as a reservation. Then call
    /// [`Node::count_as_written`](crate::Node::count_as_written) before a client relies on it.
    fn is_write(&self, _command: &[u8]) -> bool {
        true
    }

    /// Adjusts the state when it is [recovered into a new cluster](crate::Storage::recover), which may lack
    /// the old cluster's last commands. This may be called again after a crash. The default implementation
    /// does nothing.
    ///
    /// # Errors
    ///
    /// Return only errors from `state`.
    fn recover(&self, _state: &mut ApplicationState<'_, '_>) -> io::Result<()> {
        Ok(())
    }
}

/// An application that ignores all commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoApplication;

impl Application for NoApplication {
    fn apply(&self, _: &mut ApplicationState<'_, '_>, _: Bytes) -> io::Result<Bytes> {
        Ok(Bytes::new())
    }

    fn data_format(&self) -> Option<&'static str> {
        Some(RAFT)
    }
}

/// Provides access to the application's state while a command is being applied.
#[derive(Debug)]
pub struct ApplicationState<'s, 't> {
    table: &'s mut Table<'t, &'static [u8], &'static [u8]>,
}

impl<'s, 't> ApplicationState<'s, 't> {
    pub(crate) fn new(table: &'s mut Table<'t, &'static [u8], &'static [u8]>) -> Self {
        Self { table }
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be read.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self.table.get(key).map_err(io::Error::other)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.table.insert(key, value).map(drop).map_err(io::Error::other)
    }

    /// Removes a key.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.table.remove(key).map(drop).map_err(io::Error::other)
    }
}
