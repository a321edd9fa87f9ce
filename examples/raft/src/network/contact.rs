//! When a follower last took part. The engine remembers its leader for ever, even if it hears nothing more.

use std::time::Duration;

use gorums::{MetadataMap, MetadataValue};
use tokio::sync::watch;
use tokio::time::Instant;

/// The metadata of a call from a leader that has lost its quorum. Its followers are cut off with it.
const UNCONFIRMED: &str = "raft-unconfirmed";

pub(super) fn mark_unconfirmed(metadata: &mut MetadataMap) {
    metadata.insert(UNCONFIRMED, MetadataValue::from_static("1"));
}

/// The time of the last accepted append from a confirmed leader. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderContact(watch::Sender<Option<Instant>>);

impl LeaderContact {
    /// Records that an append with this metadata was accepted.
    pub(super) fn record(&self, metadata: &MetadataMap) {
        if !metadata.contains_key(UNCONFIRMED) {
            self.0.send_replace(Some(Instant::now()));
        }
    }

    pub(crate) fn is_within(&self, time: Duration) -> bool {
        self.0.borrow().is_some_and(|at| at.elapsed() < time)
    }
}
