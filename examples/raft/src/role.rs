//! The role of a node, which both the node and its network read.

use crate::proto::LeaderHint;

/// The leader of the cluster, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Leadership {
    /// This node does, confirmed by a quorum within the election timeout.
    Leading {
        /// The term.
        term: u64,
        /// Grows with each time that this node begins to lead, or to be confirmed again. Of this process only: between
        /// nodes, terms are compared.
        epoch: u64,
    },
    /// This node was elected in this term, and no quorum has confirmed it lately.
    Unconfirmed {
        /// The term.
        term: u64,
    },
    /// Another node does, or nobody is known to.
    Following {
        /// Who.
        leader: Option<LeaderHint>,
        /// The term that this node is in.
        term: u64,
    },
}

impl Leadership {
    /// Whether this node leads, for certain.
    pub fn is_leading(&self) -> bool {
        matches!(self, Self::Leading { .. })
    }

    /// The term that this node is in.
    pub fn term(&self) -> u64 {
        match self {
            Self::Leading { term, .. } | Self::Unconfirmed { term } | Self::Following { term, .. } => *term,
        }
    }
}
