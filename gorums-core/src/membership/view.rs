//! Views: the current members and, during a change, the next ones.

use std::collections::BTreeMap;
use std::fmt;

use crate::ClusterId;
use crate::id::{AsNodeId, NodeId};
use crate::quorum::QuorumSystem;
use crate::quorum::tally::Quorum;

/// Maps node ids to addresses.
pub(crate) type Nodes = BTreeMap<u32, String>;

/// The members of a system at a point in time. Each change creates new views with higher epochs.
///
/// During a change, the view also contains the next members. Every quorum then consists of a quorum of the
/// members and a quorum of the next members.
///
/// ```
/// use gorums::membership::View;
///
/// let view = View::first([(1, "10.0.0.1:8080"), (2, "10.0.0.2:8080"), (3, "10.0.0.3:8080")]);
/// assert_eq!(view.epoch(), 1);
/// assert_eq!(view.members().count(), 3);
/// assert!(!view.is_changing());
/// ```
///
/// The default view has epoch 0 and no members. It is the view of a node that has not joined a system yet. A
/// view is a protobuf message, so you can use it in your own messages. Equality compares only epochs and
/// members, because the [cluster id](Self::cluster_id) can be assigned during an epoch.
#[derive(Clone, prost::Message)]
#[prost(skip_debug)]
pub struct View {
    #[prost(uint64, tag = "1")]
    pub(super) epoch: u64,
    #[prost(btree_map = "uint32, string", tag = "2")]
    pub(super) members: Nodes,
    /// The members after the pending change. Empty unless a change is in progress.
    #[prost(btree_map = "uint32, string", tag = "3")]
    pub(super) next: Nodes,
    /// The cluster id. Empty until the members have agreed on one.
    #[prost(bytes = "vec", tag = "4")]
    pub(super) cluster: Vec<u8>,
    /// A hash of the first view, or 0 if unknown.
    #[prost(fixed64, tag = "5")]
    pub(super) origin: u64,
}

impl View {
    /// Creates the first view of a new system, with epoch 1. Each member has an id, from 1 to 2^20 - 1, and
    /// an address.
    pub fn first<I: AsNodeId, A: ToString>(members: impl IntoIterator<Item = (I, A)>) -> Self {
        let mut view = Self { epoch: 1, ..Self::default() };
        view.members.extend(members.into_iter().map(|(id, address)| (id.number(), address.to_string())));
        view
    }

    /// Returns the cluster's random id, or `None` until the members agree on it, which they do on receiving
    /// their first calls.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.as_slice().try_into().ok().map(ClusterId::from_bytes)
    }

    /// Returns this view with the given cluster id. [Adopt](crate::membership::Members::adopt) it to supply a
    /// member's missing cluster id when you can prove which cluster it belongs to and gorums cannot.
    #[must_use]
    pub fn with_cluster_id(self, id: ClusterId) -> Self {
        Self { cluster: id.to_bytes().to_vec(), ..self }
    }

    /// Returns the view's number. A higher epoch means a newer view.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the members and their addresses, in ascending id order.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        named(&self.members)
    }

    /// Returns the members after the pending change, in ascending id order. The iterator is empty if no
    /// change is pending.
    pub fn next_members(&self) -> impl Iterator<Item = (NodeId, &str)> {
        named(&self.next)
    }

    /// Returns whether a change is in progress.
    pub fn is_changing(&self) -> bool {
        !self.next.is_empty()
    }

    /// Returns the quorums of `system` in this view: each contains a quorum of the members and, during a
    /// change, a quorum of the next members. Use them for your own rules in
    /// [`MembersCall::decide`](crate::membership::MembersCall::decide).
    pub fn quorums<S: QuorumSystem>(&self, system: S) -> ViewQuorums<S> {
        let sets = [&self.members, &self.next].into_iter().filter(|set| !set.is_empty());
        ViewQuorums { sets: sets.map(ids).collect(), system }
    }

    /// Returns the quorums that choose the next view: majorities of the current members only.
    pub(super) fn deciders(&self) -> ViewQuorums<Quorum> {
        ViewQuorums { sets: vec![ids(&self.members)], system: Quorum::Majority }
    }

    /// Returns the current and next members that can be called. A member is omitted if another node is
    /// joining at its address.
    pub(super) fn nodes(&self) -> Nodes {
        let is_replaced =
            |id: &u32, address: &String| self.next.iter().any(|(next, at)| next != id && at == address);

        let mut nodes = self.next.clone();
        for (id, address) in self.members.iter().filter(|(id, address)| !is_replaced(id, address)) {
            nodes.entry(*id).or_insert_with(|| address.clone());
        }
        nodes
    }

    /// Returns the ids of the current and next members, each once.
    pub(super) fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        let joining = self.next_members().filter(|(id, _)| !self.members.contains_key(&id.get()));
        self.members().chain(joining).map(|(id, _)| id)
    }

    /// Returns whether the node is a current or next member.
    pub(super) fn contains(&self, id: u32) -> bool {
        self.members.contains_key(&id) || self.next.contains_key(&id)
    }

    /// Returns the next members during a change, and the current members otherwise.
    pub(super) fn latest(&self) -> &Nodes {
        if self.is_changing() { &self.next } else { &self.members }
    }

    /// Returns the next view, which starts a change to these members. If only addresses change, joint quorums
    /// are unnecessary, so that view also completes the change.
    pub(super) fn towards(&self, next: Nodes) -> Self {
        if next.keys().eq(self.members.keys()) {
            return self.settled(next);
        }
        Self { epoch: self.epoch + 1, next, ..self.clone() }
    }

    /// Returns the next view, with these members and no change in progress.
    pub(super) fn settled(&self, members: Nodes) -> Self {
        Self { epoch: self.epoch + 1, members, next: Nodes::new(), ..self.clone() }
    }

    /// Returns whether going from this view to `next` starts or finishes a change of the set of members.
    /// Moving a member and undoing a change do neither.
    pub(super) fn needs_transfer_for(&self, next: &Self) -> bool {
        !next.latest().keys().eq(self.members.keys())
    }

    /// Returns whether this is the first view of a cluster with a single initial member.
    pub(super) fn has_single_initial_member(&self) -> bool {
        self.epoch == 1 && self.members.len() == 1
    }
}

impl PartialEq for View {
    fn eq(&self, other: &Self) -> bool {
        (self.epoch, &self.members, &self.next) == (other.epoch, &other.members, &other.next)
    }
}

impl Eq for View {}

/// Omits the random id, so that simulation output is reproducible.
impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, members, next, .. } = self;
        f.debug_struct("View").field("epoch", epoch).field("members", members).field("next", next).finish()
    }
}

fn named(nodes: &Nodes) -> impl Iterator<Item = (NodeId, &str)> {
    nodes.iter().filter_map(|(id, address)| Some((NodeId::new(*id)?, address.as_str())))
}

pub(super) fn ids(nodes: &Nodes) -> Vec<NodeId> {
    named(nodes).map(|(id, _)| id).collect()
}

/// The quorums of a [`View`], returned by [`View::quorums`].
///
/// ```
/// use gorums::Quorum;
/// use gorums::membership::View;
/// use gorums::quorum::QuorumSystem;
///
/// let quorums = View::first([(1, "a:1"), (2, "b:1"), (3, "c:1")]).quorums(Quorum::Majority);
/// assert!(quorums.is_quorum(&[], &|node| node != 2));
/// assert!(!quorums.is_quorum(&[], &|node| node == 2));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewQuorums<S> {
    sets: Vec<Vec<NodeId>>,
    system: S,
}

impl<S: QuorumSystem> QuorumSystem for ViewQuorums<S> {
    /// Uses the view's nodes instead of the configuration's.
    fn is_quorum(&self, _: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> bool {
        !self.sets.is_empty() && self.sets.iter().all(|set| self.system.is_quorum(set, has))
    }
}

#[cfg(test)]
mod tests;
