//! The memory of all peers, ordered so that the largest holder is found without a scan. Pure.

use std::collections::BTreeSet;

use crate::peer::access::PeerId;

#[derive(Default)]
pub(super) struct Holders {
    nodes: Group,
    clients: Group,
}

#[derive(Default)]
struct Group {
    /// Includes the running handlers of peers that are no longer connected.
    bytes: usize,
    connected: BTreeSet<(usize, PeerId)>,
}

/// What one peer holds.
#[derive(Clone, Copy)]
pub(super) struct Holding {
    pub(super) bytes: usize,
    pub(super) is_connected: bool,
}

impl Holders {
    pub(super) fn total_bytes(&self) -> usize {
        self.nodes.bytes + self.clients.bytes
    }

    pub(super) fn replace(&mut self, peer: PeerId, old: Holding, new: Holding) {
        let group = if matches!(peer, PeerId::Node(_)) { &mut self.nodes } else { &mut self.clients };
        group.bytes = group.bytes - old.bytes + new.bytes;
        let was_listed = group.connected.remove(&(old.bytes, peer));
        debug_assert_eq!(was_listed, old.is_connected, "an account has changed unnoticed");
        if new.is_connected {
            group.connected.insert((new.bytes, peer));
        }
    }

    /// The connected peer that holds the most, and its bytes. If clients together hold more than nodes, returns the largest
    /// client, so that many small clients cannot get a node evicted.
    pub(super) fn eviction_candidate(&self) -> Option<(usize, PeerId)> {
        let (node, client) = (self.nodes.connected.last(), self.clients.connected.last());
        if self.clients.bytes > self.nodes.bytes { client.or(node) } else { client.max(node) }.copied()
    }
}
