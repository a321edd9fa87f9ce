//! A node's role, which is shared with its network layer.

use crate::proto::LeaderHint;

/// One node's view of who leads the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Leadership {
    /// This node is the leader, and a quorum has confirmed it within the election timeout.
    Leading {
        /// The term in which this node was elected.
        term: u64,
        /// Increases each time this node becomes the leader or is confirmed again after a lapse. Epochs are
        /// local to the process; use terms to compare nodes.
        epoch: u64,
    },
    /// This node was elected, but no quorum has confirmed it recently.
    Unconfirmed {
        /// The term in which this node was elected.
        term: u64,
    },
    /// Another node is the leader, or no leader is known.
    Following {
        /// The leader, if known.
        leader: Option<LeaderHint>,
        /// This node's current term.
        term: u64,
    },
}

impl Leadership {
    /// Returns whether this node is the confirmed leader.
    pub fn is_leading(&self) -> bool {
        matches!(self, Self::Leading { .. })
    }

    /// Returns this node's current term.
    pub fn term(&self) -> u64 {
        match self {
            Self::Leading { term, .. } | Self::Unconfirmed { term } | Self::Following { term, .. } => *term,
        }
    }
}
