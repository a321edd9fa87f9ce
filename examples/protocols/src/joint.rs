//! Joint quorums, for moving data from an old set of nodes to a new one.
//!
//! During the move, each read and each write needs a majority of each set. The call goes to their union, so
//! that a node in both sets gets one request and counts towards both majorities.
//!
//! ```
//! use gorums::QuorumError;
//! use protocols::abd::{RegisterClient, Tagged};
//! use protocols::joint::Joint;
//!
//! async fn store(joint: &Joint, value: Tagged) -> Result<(), QuorumError> {
//!     joint.nodes().store(value).decide(joint.quorum()).await?;
//!     Ok(())
//! }
//! ```
//!
//! # Assumptions
//!
//! Start copying the data only after every client has switched to the joint quorum and finished its calls on
//! the old set. Use the new set alone only after the copy is complete. A client that restarts must not go
//! back to the old set. To let gorums enforce these steps, use [`gorums::membership`] instead.

use gorums::quorum::{QuorumRule, QuorumSystem, Successes, Weighted, gather};
use gorums::{ConfigError, Configuration};

/// An old and a new set of nodes.
#[derive(Clone, Debug)]
pub struct Joint {
    nodes: Configuration,
    old: Weighted,
    new: Weighted,
}

impl Joint {
    /// Combines two sets of nodes, which may overlap.
    ///
    /// # Errors
    ///
    /// Fails unless both sets derive from the same configuration.
    pub fn new(old: &Configuration, new: &Configuration) -> Result<Self, ConfigError> {
        Ok(Self { nodes: old.union(new)?, old: majority_of(old), new: majority_of(new) })
    }

    /// Returns the nodes to call.
    pub fn nodes(&self) -> &Configuration {
        &self.nodes
    }

    /// Returns a rule that waits for successful replies from a majority of each set.
    pub fn quorum<Resp>(&self) -> impl QuorumRule<Resp, Output = Successes<Resp>> + use<Resp> {
        gather(self.old.clone().and(self.new.clone()))
    }
}

/// Returns the majorities of `nodes`, to which no other node in the call contributes.
fn majority_of(nodes: &Configuration) -> Weighted {
    Weighted::new(nodes.node_ids().map(|id| (id, 1)))
}
