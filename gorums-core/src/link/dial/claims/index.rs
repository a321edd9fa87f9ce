//! Finds the nodes of a pool by the servers that they have led to, so that checking one server scans no others. Pure.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::id::NodeId;
use crate::link::ids::Ordinal;
use crate::ordered::sort_by_key;
use crate::peer::identity::{ClusterId, ServerIdentity};

#[derive(Default)]
pub(super) struct ServerIndex(BTreeSet<(Key, Ordinal)>);

/// What a server is found by. Clusters sort last, so all others than one are two ranges.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Instance(u128),
    Name(NodeId, Option<ClusterId>),
    Cluster(ClusterId),
}

const FIRST_CLUSTER: (Key, Ordinal) = (Key::Cluster(ClusterId::from_bytes([0; 16])), Ordinal(0));

impl ServerIndex {
    pub(super) fn insert(&mut self, node: Ordinal, servers: impl Iterator<Item = ServerIdentity>) {
        for server in servers {
            for key in keys(server) {
                self.0.insert((key, node));
            }
        }
    }

    pub(super) fn remove(&mut self, node: Ordinal, servers: impl Iterator<Item = ServerIdentity>) {
        for server in servers {
            for key in keys(server) {
                self.0.remove(&(key, node));
            }
        }
    }

    /// The nodes that have led to this server, to one with the same name, or to one of another cluster.
    pub(super) fn possible_rivals(&self, server: ServerIdentity) -> Vec<Ordinal> {
        let mut rivals = Vec::new();
        let mut add = |from, to| {
            for (_, node) in self.0.range((Included(from), to)) {
                rivals.push(*node);
            }
        };
        for key in keys(server) {
            let (first, last) = ((key, Ordinal(0)), (key, Ordinal(u32::MAX)));
            if let Key::Cluster(_) = key {
                add(FIRST_CLUSTER, Excluded(first));
                add(last, Unbounded);
            } else {
                add(first, Excluded(last));
            }
        }
        sort_by_key(&mut rivals, |node| *node);
        rivals.dedup();
        rivals
    }
}

fn keys(server: ServerIdentity) -> Vec<Key> {
    let mut keys = vec![Key::Instance(server.instance())];
    keys.extend(server.node_id().map(|id| Key::Name(id, server.cluster_id())));
    keys.extend(server.cluster_id().map(Key::Cluster));
    keys
}
