//! The nodes and sets of nodes that a client calls.
//!
//! [`Configuration::builder`] takes the node addresses and connection options. A [`Configuration`] is
//! immutable and cheap to clone. Configurations derived from it, such as one
//! [sorted](Configuration::sorted_by) by [`latency`], share its connections.
//!
//! Each [`Node`] has a [`NodeId`]. gorums reconnects after a failure, with delays set by a [`Backoff`], and
//! [`NodeState`] reports whether the node is connected. A [`ClusterId`] keeps a client from calling another
//! cluster's servers.

#[doc(no_inline)]
pub use crate::{Configuration, ConfigurationBuilder, Node, NodeId};

pub use gorums_core::{
    AsNodeId, Backoff, ClusterId, ConfigurationExt, NodeExt, NodeState, QuorumConfiguration, ServerIdentity,
    id, last_error, latency,
};
