//! Finds the nodes of a pool by the servers that they have led to, so that checking one server scans no others. Pure.

use crate::link::ids::Ordinal;
use crate::peer::identity::{ClusterId, ServerIdentity, differ};
use crate::util::ordered::{OrderedSet, sort_by_key};

#[derive(Default)]
pub(super) struct ServerIndex {
    /// Each node under the [`keys`] of its servers.
    by_key: OrderedSet<(u64, Ordinal)>,
    /// The nodes that have led to each cluster. Usually, there is at most one cluster.
    by_cluster: Vec<(ClusterId, OrderedSet<Ordinal>)>,
}

impl ServerIndex {
    pub(super) fn insert(&mut self, node: Ordinal, server: ServerIdentity) {
        for key in keys(server) {
            self.by_key.insert((key, node), ());
        }
        if let Some(cluster) = server.cluster_id() {
            self.nodes_of(cluster).insert(node, ());
        }
    }

    pub(super) fn remove(&mut self, node: Ordinal, server: ServerIdentity) {
        for key in keys(server) {
            self.by_key.remove(&(key, node));
        }
        if let Some(cluster) = server.cluster_id() {
            self.nodes_of(cluster).remove(&node);
            self.by_cluster.retain(|(_, nodes)| !nodes.is_empty());
        }
    }

    /// The nodes that have led to this server, to one with the same node id, or to one of another cluster, and perhaps a few more.
    pub(super) fn possible_rivals(&self, server: ServerIdentity) -> Vec<Ordinal> {
        let mut rivals = Vec::new();
        for key in keys(server) {
            for ((found, node), ()) in self.by_key.iter_from((key, Ordinal(0))) {
                if *found != key {
                    break;
                }
                rivals.push(*node);
            }
        }
        for (cluster, nodes) in &self.by_cluster {
            if differ(Some(*cluster), server.cluster_id()) {
                rivals.extend(nodes.keys());
            }
        }
        sort_by_key(&mut rivals, |node| *node);
        rivals.dedup();
        rivals
    }

    fn nodes_of(&mut self, cluster: ClusterId) -> &mut OrderedSet<Ordinal> {
        let index = self.by_cluster.iter().position(|(known, _)| *known == cluster).unwrap_or_else(|| {
            self.by_cluster.push((cluster, OrderedSet::default()));
            self.by_cluster.len() - 1
        });
        &mut self.by_cluster[index].1
    }
}

/// The numbers by which a server is found: a hash of its instance, and its node id if it has one.
fn keys(server: ServerIdentity) -> Vec<u64> {
    let mut keys = vec![(server.instance() >> u64::BITS ^ server.instance()) as u64];
    if let Some(id) = server.node_id() {
        keys.push(id.get().into());
    }
    keys
}
