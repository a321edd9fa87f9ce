//! Which leader calls this node, and when it last took part. The engine remembers its leader for ever, even if it hears nothing more.

use std::time::Duration;

use gorums::{MetadataMap, MetadataValue};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::proto::Ballot;

/// The metadata of a call from a leader that has lost its quorum. Its followers are cut off with it.
const UNCONFIRMED: &str = "raft-unconfirmed";

pub(super) fn mark_unconfirmed(metadata: &mut MetadataMap) {
    metadata.insert(UNCONFIRMED, MetadataValue::from_static("1"));
}

/// The latest leader that has contacted this node, and the time of the last accepted append. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderContact {
    /// The time of the last accepted append from a confirmed leader.
    accepted: watch::Sender<Option<Instant>>,
    /// The leader with the latest term that has sent an append, accepted or not.
    caller: watch::Sender<Option<Ballot>>,
}

impl LeaderContact {
    /// Records the sender of an append.
    pub(super) fn record_caller(&self, leader: Ballot) {
        self.caller.send_if_modified(|known| {
            let is_new = known.is_none_or(|known| known != leader && known.term <= leader.term);
            if is_new {
                *known = Some(leader);
            }
            is_new
        });
    }

    /// The latest leader that has called, now and from now on.
    pub(crate) fn callers(&self) -> watch::Receiver<Option<Ballot>> {
        self.caller.subscribe()
    }

    /// Records that an append with this metadata was accepted.
    pub(super) fn record(&self, metadata: &MetadataMap) {
        if !metadata.contains_key(UNCONFIRMED) {
            self.accepted.send_replace(Some(Instant::now()));
        }
    }

    pub(crate) fn is_within(&self, time: Duration) -> bool {
        self.accepted.borrow().is_some_and(|at| at.elapsed() < time)
    }
}
