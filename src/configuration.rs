//! The nodes that a client calls, and sets of them.
//!
//! [`Configuration::builder`] takes the addresses of the nodes, and the options of their connections. A [`Configuration`] is immutable
//! and cheap to clone. Those that you derive from it share its connections, such as one that is
//! [sorted](Configuration::sorted_by) by [`latency`].
//!
//! Each [`Node`] has a [`NodeId`]. gorums connects to it again after a failure, with the pauses of a [`Backoff`], and [`NodeState`] says
//! whether it is connected. A [`ClusterId`] keeps a client from calling the servers of another cluster.

#[doc(no_inline)]
pub use crate::{Configuration, ConfigurationBuilder, Node, NodeId};

pub use gorums_core::{
    AsNodeId, Backoff, ClusterId, ConfigurationExt, NodeExt, NodeState, QuorumConfiguration, ServerIdentity,
    id, last_error, latency,
};
