//! Finds the nodes of a pool by the servers that they have led to, so that checking one server scans no others. Pure.

use std::collections::BTreeSet;

use crate::id::NodeId;
use crate::link::ids::Ordinal;
use crate::ordered::OrderedSet;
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
        self.0.extend(servers.flat_map(keys).map(|key| (key, node)));
    }

    pub(super) fn remove(&mut self, node: Ordinal, servers: impl Iterator<Item = ServerIdentity>) {
        servers.flat_map(keys).for_each(|key| _ = self.0.remove(&(key, node)));
    }

    /// The nodes that have led to this server, to one with the same name, or to one of another cluster.
    pub(super) fn possible_rivals(&self, server: ServerIdentity) -> Vec<Ordinal> {
        let found = keys(server).flat_map(|key| {
            let (first, last) = ((key, Ordinal(0)), (key, Ordinal(u32::MAX)));
            match key {
                Key::Instance(_) | Key::Name(..) => vec![self.0.range(first..last)],
                Key::Cluster(_) => vec![self.0.range(FIRST_CLUSTER..first), self.0.range(last..)],
            }
        });
        found.flatten().map(|(_, node)| *node).collect::<OrderedSet<_>>().keys().collect()
    }
}

fn keys(server: ServerIdentity) -> impl Iterator<Item = Key> {
    let name = server.node_id().map(|id| Key::Name(id, server.cluster_id()));
    [Some(Key::Instance(server.instance())), name, server.cluster_id().map(Key::Cluster)]
        .into_iter()
        .flatten()
}
