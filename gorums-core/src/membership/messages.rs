//! The messages between callers and members.

use prost::Message;
use tonic::{Code, Status};

use crate::error::{Advice, NodeError, details, with_detail};
use crate::membership::change::Change;
use crate::membership::decree::{Accepted, Ballot, Claim, Vote};
use crate::membership::lineage::Lineage;
use crate::membership::view::View;
use crate::method::{CallType, Method};

/// The metadata key for the caller's epoch.
pub(super) const EPOCH: &str = "gorums-epoch";
/// The metadata key for the caller's [`Lineage`].
pub(super) const LINEAGE: &str = "gorums-lineage";
/// The metadata key that marks a transfer request. A node finishes requests from older epochs before handling
/// one.
pub(super) const TRANSFER: &str = "gorums-transfer";

/// Returns the node's view.
pub(super) static VIEW: Method<(), View> =
    Method::prost("gorums.Membership.View", CallType::QuorumCall).idempotent();
/// Sends a view to a node, which returns the newest view it knows. The node replies only after it has
/// finished all requests from older epochs.
pub(super) static LEARN: Method<View, Learned> =
    Method::prost("gorums.Membership.Learn", CallType::QuorumCall).idempotent();
pub(super) static VOTE: Method<Vote, Accepted> =
    Method::prost("gorums.Membership.Vote", CallType::QuorumCall).idempotent();
/// Asks the node to coordinate a change, and returns the resulting view.
pub(super) static CHANGE: Method<Change, View> =
    Method::prost("gorums.Membership.Change", CallType::QuorumCall).idempotent();
/// One step of the [agreement on the cluster id](super::cluster_id).
pub(super) static NAME: Method<Name, Named> =
    Method::prost("gorums.Membership.Name", CallType::QuorumCall).idempotent().concurrent();

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Name {
    /// The caller's view, which includes the cluster id once one is chosen.
    #[prost(message, required, tag = "1")]
    pub(super) view: View,
    #[prost(message, optional, tag = "2")]
    pub(super) vote: Option<Claim>,
    /// The cluster id proposal that the caller has accepted, and is handing over to a member of the next
    /// configuration.
    #[prost(message, optional, tag = "3")]
    pub(super) inherited: Option<Claim>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Named {
    /// The id of the replying node.
    #[prost(uint32, tag = "1")]
    pub(super) id: u32,
    #[prost(message, required, tag = "2")]
    pub(super) view: View,
    #[prost(bool, tag = "3")]
    pub(super) has_voted: bool,
    #[prost(message, required, tag = "4")]
    pub(super) promised: Ballot,
    #[prost(message, optional, tag = "5")]
    pub(super) accepted: Option<Claim>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Learned {
    /// The id of the replying node.
    #[prost(uint32, tag = "1")]
    pub(super) id: u32,
    #[prost(message, required, tag = "2")]
    pub(super) view: View,
}

const TYPE: &str = "type.googleapis.com/gorums.Membership.View";

/// Returns the status that rejects a request from another epoch, with the node's `view` attached. The status
/// code indicates that the request had no effect, and must not be resent unchanged.
pub(super) fn refusal(view: &View) -> Status {
    let text = format!("the node is at membership epoch {}, which differs from the caller's", view.epoch);
    with_detail(Code::FailedPrecondition, text, TYPE, view)
}

/// Returns the status that rejects a request from another cluster. The caller treats the intended node as
/// down.
pub(super) fn foreign(id: u32, own: &View, caller: Lineage) -> Status {
    let text = format!(
        "this is node {id} of {}, but the caller belongs to {caller}: check the address",
        own.lineage()
    );
    with_detail(Code::Unavailable, text, TYPE, own)
}

pub(super) fn no_member(id: u32) -> String {
    format!("node {id} is not a member, but is running at a member's address")
}

pub(super) fn outside_view(id: u32, view: &View) -> String {
    format!("node {id} is not a member in epoch {}: call the current members instead", view.epoch)
}

pub(super) fn no_transfer(id: u32) -> String {
    let advice = "set `Member::transfer` on every node, or `Member::stateless` if the nodes store nothing";
    format!(
        "members cannot be added or removed, because node {id} has no way to transfer their data{}",
        Advice::ChangeCode(advice).after("; ")
    )
}

/// Extracts the node's view from an error, if the node rejected the request because of its epoch or cluster.
pub(super) fn refused_by(error: &NodeError) -> Option<View> {
    details(error.status()?).filter(|any| any.type_url == TYPE).find_map(|any| View::decode(any.value).ok())
}
