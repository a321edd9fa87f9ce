//! A node that functions run for, and the bound on its stragglers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::call::stage::Standing;
use crate::error::{Fault, NodeError};
use crate::id::NodeId;
use crate::link::node::Node;
use crate::link::stats::Counters;

#[derive(Clone)]
pub(crate) enum Peer {
    Node(Node),
    Client(NodeId, Arc<Counters>),
}

impl Peer {
    pub(super) fn id(&self) -> NodeId {
        match self {
            Self::Node(node) => node.id(),
            Self::Client(id, _) => *id,
        }
    }

    pub(super) fn counters(&self) -> &Counters {
        match self {
            Self::Node(node) => node.counters(),
            Self::Client(_, counters) => counters,
        }
    }

    pub(super) fn standing(&self) -> Standing {
        match self {
            Self::Node(node) => Standing::of(node),
            Self::Client(_, counters) => Standing::new(!self.lags(), counters),
        }
    }

    pub(super) fn error(&self, fault: Fault) -> NodeError {
        match self {
            Self::Node(node) => fault.of(node),
            Self::Client(id, _) => fault.at(*id, "your own client".into()),
        }
    }

    /// Records the result of a function for a client. The calls to a node record theirs.
    pub(super) fn measure(&self, fault: Option<&Fault>, took: Duration) {
        match (self, fault) {
            (Self::Node(_), _) => {}
            (Self::Client(_, counters), None) => counters.replied_after(took),
            (Self::Client(_, counters), Some(fault)) => counters.failed(fault.kind.clone()),
        }
    }

    /// Whether a straggler was dropped, and over half of the allowed ones have run ever since.
    pub(super) fn lags(&self) -> bool {
        self.counters().drops_stragglers.load(Relaxed)
    }

    pub(super) fn dropped_straggler(&self) {
        self.counters().drops_stragglers.store(true, Relaxed);
    }

    /// Takes the room for one more straggler, if fewer than `limit` run.
    pub(super) fn reserve(&self, limit: usize) -> Option<Permit> {
        let more = |running| (running < limit).then_some(running + 1);
        self.counters()
            .stragglers
            .fetch_update(Relaxed, Relaxed, more)
            .ok()
            .map(|_| Permit { peer: self.clone(), limit })
    }
}

/// The room of one straggler.
pub(super) struct Permit {
    peer: Peer,
    limit: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let counters = self.peer.counters();
        if counters.stragglers.fetch_sub(1, Relaxed) - 1 <= self.limit / 2 {
            counters.drops_stragglers.store(false, Relaxed);
        }
    }
}
