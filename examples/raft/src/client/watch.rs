//! Watches the store for changes.

use std::time::Duration;

use bytes::Bytes;
use gorums::{Configuration, Replies};
use tokio::time::timeout;

use crate::error::Error;
use crate::proto::{KvClient, WatchEvent, WatchRequest};

/// A stream of changes to keys with a given prefix. It delivers them in order and without gaps, until it
/// fails or is dropped.
#[derive(Debug)]
pub struct Watch {
    replies: Replies<WatchEvent>,
    revision: u64,
}

/// A change to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchedChange {
    /// The store's revision after this change.
    pub revision: u64,
    /// The key that changed.
    pub key: Bytes,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Bytes>,
}

impl Watch {
    pub(crate) async fn begin(node: Configuration, prefix: Bytes, patience: Duration) -> Result<Self, Error> {
        let mut replies = node.watch(WatchRequest { prefix }).no_timeout().send();
        let Ok(first) = timeout(patience, next(&mut replies)).await else { return Err(Error::Unconfirmed) };
        Ok(Self { revision: first?.revision, replies })
    }

    /// Returns the revision after which the changes begin.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Waits for the next change.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Lagged`] if changes were missed, [`Error::NotLeader`] if the node is removed or cut
    /// off, and other errors if it becomes unreachable. Any error ends the watch, so reread the keys and
    /// start a new one.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Result<WatchedChange, Error> {
        loop {
            let WatchEvent { revision, key, value } = next(&mut self.replies).await?;
            if let Some(key) = key {
                return Ok(WatchedChange { revision, key, value });
            }
        }
    }
}

async fn next(replies: &mut Replies<WatchEvent>) -> Result<WatchEvent, Error> {
    match replies.next().await {
        Some(reply) => reply.result.map_err(Error::of_call),
        None => Err(Error::Lagged),
    }
}
