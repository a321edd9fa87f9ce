//! The memory of all peers, ordered so that the largest holder is found without a scan. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::id::NodeId;
use crate::peer::access::PeerId;

/// Marks the [`rank`] of a client with an IPv6 address. The bits below it have the peer, and those above it the bytes.
const IPV6_FLAG: u128 = 1 << 64;

#[derive(Default)]
pub(super) struct Holders {
    nodes: Group,
    clients: Group,
}

#[derive(Default)]
struct Group {
    /// Includes the running handlers of peers that are no longer connected.
    bytes: usize,
    /// The bytes of each connected peer, by its [`rank`]. This type of tree is [compiled anyway](crate::ordered).
    connected: BTreeMap<u128, usize>,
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
        let was_listed = group.connected.remove(&rank(old.bytes, peer)).is_some();
        debug_assert_eq!(was_listed, old.is_connected, "an account has changed unnoticed");
        if new.is_connected {
            group.connected.insert(rank(new.bytes, peer), new.bytes);
        }
    }

    /// The connected peer that holds the most, and its bytes. If clients together hold more than nodes, returns the largest
    /// client, so that many small clients cannot get a node evicted.
    pub(super) fn eviction_candidate(&self) -> Option<(usize, PeerId)> {
        let node = self.nodes.connected.last_key_value();
        let node = node.and_then(|(rank, bytes)| Some((*bytes, NodeId::new(*rank as u32)?.into())));
        let client = self.clients.connected.last_key_value().map(|(rank, bytes)| (*bytes, client_of(*rank)));
        if self.clients.bytes > self.nodes.bytes { client.or(node) } else { client.max(node) }
    }
}

/// A number that sorts as `(bytes, peer)` does within a group. Of an IPv6 address, only the /64 network is part of a peer's id.
fn rank(bytes: usize, peer: PeerId) -> u128 {
    let peer = match peer {
        PeerId::Node(id) => id.get().into(),
        PeerId::Client(IpAddr::V4(address)) => address.to_bits().into(),
        PeerId::Client(IpAddr::V6(address)) => IPV6_FLAG | address.to_bits() >> 64,
    };
    (bytes.min(usize::MAX / 2) as u128) << 65 | peer
}

fn client_of(rank: u128) -> PeerId {
    let is_ipv6 = rank & IPV6_FLAG != 0;
    PeerId::Client(if is_ipv6 {
        Ipv6Addr::from_bits(rank << 64).into()
    } else {
        Ipv4Addr::from_bits(rank as u32).into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_keep_the_order_and_the_ids_of_clients() {
        let clients = ["0.0.0.0", "255.255.255.255", "::1", "ffff:ffff:ffff:ffff::1"]
            .map(|address| PeerId::from(address.parse::<IpAddr>().unwrap()));
        let ranks = [0, 1, usize::MAX].map(|bytes| clients.map(|client| rank(bytes, client)));
        assert!(ranks.as_flattened().is_sorted_by(|lower, higher| lower < higher));
        assert_eq!(ranks.map(|ranks| ranks.map(client_of)), [clients; 3]);
    }
}
