//! Indexes a pool's nodes by the servers they have connected to, so that checking a server does not require a
//! full scan. This module is pure logic.

use crate::link::ids::Ordinal;
use crate::peer::identity::{ClusterId, ServerIdentity, differ};
use crate::util::ordered::{OrderedSet, sort_by_key};

#[derive(Default)]
pub(super) struct ServerIndex {
    /// The nodes, indexed by the [`keys`] of their servers.
    by_key: OrderedSet<(u64, Ordinal)>,
    /// The nodes that have connected to each cluster. There is usually at most one cluster.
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

    /// Returns the nodes that have connected to this server, to a server with the same node id, or to a
    /// different cluster. The result may include a few false positives.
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

/// Returns a server's index keys: a hash of its instance, and its node id if it has one.
fn keys(server: ServerIdentity) -> Vec<u64> {
    let instance_hash = ((server.instance() >> u64::BITS) ^ server.instance()) as u64;
    let mut keys = vec![instance_hash];
    if let Some(id) = server.node_id() {
        keys.push(id.get().into());
    }
    keys
}
