//! Stake-weighted certificates: verified votes for one value, from nodes with more than two thirds of the
//! stake.
//!
//! ```
//! use std::error::Error;
//!
//! use gorums::quorum::Agreed;
//! use gorums::{Configuration, NodeId, Status};
//! use protocols::certificate::{Stakes, Vote, certify};
//!
//! #[gorums::service(codec = "cbor")]
//! trait Validator {
//!     /// Votes for the block at this height.
//!     #[rpc(idempotent)]
//!     async fn vote(&self, height: u64) -> Result<Vote<String>, Status>;
//! }
//!
//! type Certificate = Agreed<String, Vote<String>>;
//!
//! async fn certify_block(nodes: &Configuration, height: u64) -> Result<Certificate, Box<dyn Error>> {
//!     // A certificate needs 67 of these 100 units.
//!     let stakes = Stakes::new([(1, 10), (2, 20), (3, 30), (4, 40)]);
//!
//!     let certificate = certify(nodes, &stakes, |node| async move {
//!         let vote = node.vote(height).await?;
//!         verify(node.id(), height, &vote).await?;
//!         Ok::<_, Box<dyn Error + Send + Sync>>(vote)
//!     });
//!     Ok(certificate.await?)
//! }
//! # async fn verify(_: NodeId, _: u64, _: &Vote<String>) -> Result<(), Status> { Ok(()) }
//! # fn main() {}
//! ```
//!
//! # Assumptions
//!
//! Two certificates for one decision cannot conflict as long as faulty nodes hold at most a third of the
//! stake, and a correct node never votes for two values in that decision, even after a restart.
//!
//! Stakes belong to node ids, so all callers must know each node under the same id. Build the configuration
//! with `node_map` or from a committee, because `nodes` numbers the addresses by their position.

use std::collections::BTreeMap;
use std::error::Error;

use gorums::quorum::{Agreed, QuorumSystem, agreement_by};
use gorums::{Configuration, Node, NodeId, QuorumError};
use serde::{Deserialize, Serialize};

/// A node's vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote<T> {
    /// Everything that the node votes for, or a digest of it. A version alone would not do, because votes for
    /// different values would then be counted together.
    pub value: T,
    /// The node's signature, which is not compared with those of other votes.
    pub signature: Vec<u8>,
}

/// The stake of each node. A quorum holds more than two thirds of the total, including the stake of nodes
/// that are not called. For any other threshold, use [`Weighted`](gorums::quorum::Weighted).
#[derive(Clone, Debug)]
pub struct Stakes(BTreeMap<u32, u64>);

impl Stakes {
    /// Takes `(node id, stake)` pairs in any order. An unlisted node has no stake.
    pub fn new(stakes: impl IntoIterator<Item = (u32, u64)>) -> Self {
        Self(BTreeMap::from_iter(stakes))
    }
}

impl QuorumSystem for Stakes {
    fn is_quorum(&self, _: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> bool {
        let mut total = 0;
        let mut voted = 0;
        for (&id, &stake) in &self.0 {
            total += u128::from(stake);
            if NodeId::new(id).is_some_and(has) {
                voted += u128::from(stake);
            }
        }
        3 * voted > 2 * total
    }
}

/// Collects a certificate. `verified_vote` fetches a node's vote, and fails unless the vote is authentic.
///
/// # Errors
///
/// Fails as soon as no value can get enough stake.
pub async fn certify<T, E, F>(
    nodes: &Configuration,
    stakes: &Stakes,
    verified_vote: impl FnMut(Node) -> F + Send,
) -> Result<Agreed<T, Vote<T>>, QuorumError>
where
    T: Clone + PartialEq + 'static,
    E: Into<Box<dyn Error + Send + Sync>> + 'static,
    F: Future<Output = Result<Vote<T>, E>> + Send + 'static,
{
    let rule = agreement_by(stakes, |vote: &Vote<T>| vote.value.clone());
    nodes.each(verified_vote).decide(rule).await
}
