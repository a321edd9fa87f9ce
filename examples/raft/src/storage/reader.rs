//! Read access to the applied state.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use redb::{Database, ReadableDatabase, ReadableTable};
use tokio::sync::{broadcast, watch};

use crate::storage::apply::{Change, split};
use crate::storage::state_tables::{self, APPLICATION, COUNTERS, STORE};

/// The maximum number of updates by which a watcher may fall behind.
const FEED: usize = 1024;

/// An update to the state.
#[derive(Clone, Debug)]
pub(crate) enum Updated {
    /// The changes made by one or more entries, in order.
    Changes(Arc<[Change]>),
    /// A snapshot replaced the state, so the individual changes are unknown.
    Replaced,
}

/// Publishes the applied index and state updates to subscribers.
#[derive(Clone, Debug)]
pub(crate) struct Feed {
    applied: watch::Sender<u64>,
    updates: broadcast::Sender<Updated>,
}

impl Feed {
    pub(crate) fn new(applied: u64) -> Self {
        Self { applied: watch::Sender::new(applied), updates: broadcast::Sender::new(FEED) }
    }

    pub(crate) fn publish(&self, applied: u64, updated: Option<Updated>) {
        if let Some(updated) = updated {
            // Sending fails if there are no watchers, which is fine.
            let _ = self.updates.send(updated);
        }
        self.applied.send_replace(applied);
    }
}

/// Reads the applied state.
#[derive(Clone, Debug)]
pub(crate) struct StateReader {
    database: Arc<Database>,
    feed: Feed,
}

impl StateReader {
    pub(crate) fn new(database: Arc<Database>, feed: Feed) -> Self {
        Self { database, feed }
    }

    /// Returns the revision at which a key was last set, and its value.
    ///
    /// On a cache miss, this blocks the current thread while it reads a page or two from disk.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<(u64, Bytes)>> {
        let read = self.database.begin_read().map_err(io::Error::other)?;
        let table = read.open_table(STORE).map_err(io::Error::other)?;
        let row = table.get(key).map_err(io::Error::other)?;
        row.map(|row| split(row.value())).transpose()
    }

    /// Returns a value from the application's state.
    pub(crate) fn application(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        state_tables::row(&self.database, APPLICATION, key)
    }

    /// Returns the store's current revision.
    pub(crate) fn revision(&self) -> io::Result<u64> {
        let read = self.database.begin_read().map_err(io::Error::other)?;
        let table = read.open_table(COUNTERS).map_err(io::Error::other)?;
        let value = table.get(&b"revision"[..]).map_err(io::Error::other)?;
        let bytes = value.map_or(Ok([0; 8]), |value| value.value().try_into());
        bytes.map(u64::from_be_bytes).map_err(io::Error::other)
    }

    /// Waits until the entry at `index` is applied. Returns false if it never will be.
    pub(crate) async fn wait_applied(&self, index: u64) -> bool {
        self.feed.applied.subscribe().wait_for(|applied| *applied >= index).await.is_ok()
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        *self.feed.applied.borrow()
    }

    /// Subscribes to future changes, and returns the revision after which they begin.
    pub(crate) fn watch(&self) -> io::Result<(u64, broadcast::Receiver<Updated>)> {
        // Subscribe before reading the revision, so that no change is missed. The receiver may then get a
        // change that the revision already includes.
        let updates = self.feed.updates.subscribe();
        Ok((self.revision()?, updates))
    }
}
