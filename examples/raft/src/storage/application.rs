//! The part of the state that belongs to the application on top of the node.

use std::io;

use bytes::Bytes;
use redb::{ReadableTable, Table};

use crate::storage::format::RAFT;

/// A state machine of an application, in the same log as the store.
///
/// Commands come from [`Node::propose`](crate::Node::propose), and are applied on every node in the same order. The state
/// is a table of bytes, which snapshots contain.
pub trait Application: Send + Sync + 'static {
    /// Applies a command and answers whoever proposed it. It has to be deterministic: without a clock, without chance, and
    /// without anything but the state and the command. It runs in a transaction; what it wrote is undone if it fails.
    ///
    /// # Errors
    ///
    /// Those of the state itself, and nothing else: a node that cannot read or write its state stops for good. A command
    /// that makes no sense is answered so.
    fn apply(&self, state: &mut ApplicationState<'_, '_>, command: Bytes) -> io::Result<Bytes>;

    /// The name that marks the data of this application. A node refuses data with another name, so choose it before the
    /// first start. Without one, the data has the name `raft`.
    fn data_format(&self) -> Option<&'static str> {
        None
    }

    /// Whether a command counts as a write; by default, all do. A node is refused for good if it has lost a write that it had
    /// acknowledged. If it has lost only other commands, it catches up.
    ///
    /// Return false for a command that prepares for later calls, such as a reservation. Call
    /// [`Node::count_as_written`](crate::Node::count_as_written) when a client comes to rely on it.
    fn is_write(&self, _command: &[u8]) -> bool {
        true
    }

    /// Adjusts the state when it [becomes that of a new cluster](crate::Storage::recover), which may lack the last commands of
    /// the old one. It may be called again after a crash. By default, it changes nothing.
    ///
    /// # Errors
    ///
    /// Those of the state.
    fn recover(&self, _state: &mut ApplicationState<'_, '_>) -> io::Result<()> {
        Ok(())
    }
}

/// No application: commands are ignored.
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

/// The state of the application while a command is applied.
#[derive(Debug)]
pub struct ApplicationState<'s, 't> {
    table: &'s mut Table<'t, &'static [u8], &'static [u8]>,
}

impl<'s, 't> ApplicationState<'s, 't> {
    pub(crate) fn new(table: &'s mut Table<'t, &'static [u8], &'static [u8]>) -> Self {
        Self { table }
    }

    /// The value of a key.
    ///
    /// # Errors
    ///
    /// The disk cannot be read.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self.table.get(key).map_err(io::Error::other)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    ///
    /// The disk cannot be written.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.table.insert(key, value).map(drop).map_err(io::Error::other)
    }

    /// Removes a key.
    ///
    /// # Errors
    ///
    /// The disk cannot be written.
    pub fn remove(&mut self, key: &[u8]) -> io::Result<()> {
        self.table.remove(key).map(drop).map_err(io::Error::other)
    }
}
