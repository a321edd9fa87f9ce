//! The nodes of a call: which of them may still reply, and which might at another attempt.

use smallvec::SmallVec;

use crate::error::{ErrorClass, NodeError, Reason};
use crate::id::NodeId;

/// Ids that need no allocation for the usual sizes of a configuration.
type NodeIds = SmallVec<[NodeId; 7]>;

/// Tells whether a node is in a set.
pub(super) type Has<'a> = &'a dyn Fn(NodeId) -> bool;

/// Counts each node once, and ignores nodes that are not in the call.
#[derive(Clone, Debug, Default)]
pub(super) struct Outstanding {
    nodes: NodeIds,
    left: NodeIds,
    failed: Vec<(NodeId, ErrorClass)>,
}

impl Outstanding {
    pub(super) fn begin(&mut self, nodes: &[NodeId]) {
        self.nodes = NodeIds::from_slice(nodes);
        self.left = NodeIds::from_slice(nodes);
        self.failed.clear();
    }

    /// The reply, if it is successful and the first from one of the nodes.
    pub(super) fn take<Resp>(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Option<Resp> {
        let place = self.left.iter().position(|left| *left == node)?;
        self.left.swap_remove(place);
        reply.map_err(|error| self.failed.push((node, error.class()))).ok()
    }

    pub(super) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.left.contains(&node)
    }

    pub(super) fn count(&self) -> usize {
        self.left.len()
    }

    /// Why no quorum is left among the nodes that `may_have` a successful reply. `is_quorum` tests a set of nodes.
    #[cold]
    pub(super) fn no_quorum(&self, may_have: Has<'_>, is_quorum: &dyn Fn(Has<'_>) -> bool) -> Reason {
        let mut failed = self.nodes.to_vec();
        failed.retain(|node| !may_have(*node));
        let class = self.class(&|again| is_quorum(&|node| may_have(node) || again.contains(&node)));
        Reason::NoQuorum { failed, class }
    }

    /// The class of a quorum that has become impossible: that of the failures that would have to go away.
    /// `would_do` says whether replies from these nodes, with those that there are, would be enough.
    pub(super) fn class(&self, would_do: &dyn Fn(&[NodeId]) -> bool) -> ErrorClass {
        let mut again = Vec::new();
        for class in [ErrorClass::Transient, ErrorClass::SteppedDown] {
            again.extend(self.failed.iter().filter(|(_, failure)| *failure == class).map(|(node, _)| *node));
            if would_do(&again) {
                return class;
            }
        }
        ErrorClass::Permanent
    }
}
