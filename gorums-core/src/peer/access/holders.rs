//! Tracks each peer's memory in sorted order, so that the largest holder can be found without a scan.

use std::collections::BTreeSet;

use crate::peer::access::PeerId;

#[derive(Default)]
pub(super) struct Holders {
    nodes: Group,
    clients: Group,
}

#[derive(Default)]
struct Group {
    /// The group's total memory, including running handlers of peers that have disconnected.
    bytes: usize,
    connected: BTreeSet<(usize, PeerId)>,
}

/// The memory that one peer holds, and whether the peer is connected.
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
        debug_assert_eq!(was_listed, old.is_connected, "an account changed without updating the index");
        if new.is_connected {
            group.connected.insert((new.bytes, peer));
        }
    }

    /// Returns the connected peer that holds the most memory, and how much it holds. If clients hold more in
    /// total than nodes do, returns the largest client, so that many small clients cannot get a node evicted.
    pub(super) fn eviction_candidate(&self) -> Option<(usize, PeerId)> {
        let node = self.nodes.connected.last();
        let client = self.clients.connected.last();
        if self.clients.bytes > self.nodes.bytes { client.or(node) } else { client.max(node) }.copied()
    }
}
