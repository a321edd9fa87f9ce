//! The messages between callers and members.

use tonic::{Code, Status};

use crate::error::{NodeError, details, with_detail};
use crate::membership::change::Change;
use crate::membership::decree::{Accepted, Vote};
use crate::membership::view::View;
use crate::method::{CallType, Method};

/// The metadata entry that has the epoch of the caller.
pub(super) const EPOCH: &str = "gorums-epoch";
/// The metadata entry of requests before which a node finishes what it handles in older epochs.
pub(super) const TRANSFER: &str = "gorums-transfer";

/// Tells the view of the node.
pub(super) static VIEW: Method<(), View> =
    Method::prost("gorums.Membership.View", CallType::QuorumCall).idempotent();
/// Teaches a node a view, and gives the newest that it knows. By the time of the reply, the node has finished all requests of
/// older epochs.
pub(super) static LEARN: Method<View, Learned> =
    Method::prost("gorums.Membership.Learn", CallType::QuorumCall).idempotent();
pub(super) static VOTE: Method<Vote, Accepted> =
    Method::prost("gorums.Membership.Vote", CallType::QuorumCall).idempotent();
/// Makes the node change the members, and returns the view after the change.
pub(super) static CHANGE: Method<Change, View> =
    Method::prost("gorums.Membership.Change", CallType::QuorumCall).idempotent();

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Learned {
    /// The id of the node that answers.
    #[prost(uint32, tag = "1")]
    pub(super) id: u32,
    #[prost(message, required, tag = "2")]
    pub(super) view: View,
}

const TYPE: &str = "type.googleapis.com/gorums.Membership.View";

/// The status of a request that the node has rejected because it knows this view, and not that of the caller. Its code says
/// that the request has not taken effect, and must not be resent unchanged.
pub(super) fn refusal(view: &View) -> Status {
    let text = format!("the node knows epoch {} of the membership, not that of the caller", view.epoch);
    with_detail(Code::FailedPrecondition, text, TYPE, view)
}

/// The view of a node that has rejected a request because of its epoch.
pub(super) fn refused_by(error: &NodeError) -> Option<View> {
    details(error.status()?, TYPE).next()
}
