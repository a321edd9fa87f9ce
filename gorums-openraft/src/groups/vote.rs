//! The wire formats of a vote request.
//!
//! During a leadership transfer, the candidate may override the old leader's lease. openraft signals this
//! with the old leader's vote, which is sent through a separate method. Peers that run gorums-openraft 0.1.10
//! lack that method, and get a flag instead.

use gorums::{CallOptions, Code, NodeError, NodeTarget};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftTerm, RaftVote};
use openraft::{Raft, RaftTypeConfig};
use serde::{Deserialize, Serialize};

use super::append::has_code;
use super::wire::{RaftMethods, Recipient};

/// A vote request that only says whether it belongs to a leadership transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct FlaggedVoteRequest<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    last_log_id: Option<LogIdOf<C>>,
    leadership_transfer: bool,
}

impl<C: RaftTypeConfig> From<VoteRequest<C>> for FlaggedVoteRequest<C> {
    fn from(request: VoteRequest<C>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

impl<C: RaftTypeConfig> FlaggedVoteRequest<C> {
    /// Converts this to a `VoteRequest` for `voter`.
    ///
    /// The `leadership_transfer` flag counts as consent from the voter's current leader only if the request
    /// is for the very next term. Otherwise, a delayed request could override a later leader's lease.
    pub(super) fn for_voter<SM: RaftStateMachine<C>>(self, voter: &Raft<C, SM>) -> VoteRequest<C> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let voter_vote = leadership_transfer.then(|| voter.metrics().borrow_watched().vote.clone());

        let term = vote.leader_id().term();
        let is_previous_term =
            |own: &VoteOf<C>| own.leader_id().term() < term && own.leader_id().term().next() == term;
        VoteRequest { leadership_transfer_from: voter_vote.filter(is_previous_term), vote, last_log_id }
    }
}

/// Sends a vote request that carries the old leader's consent. Returns `None` if this is not a leadership
/// transfer, or if the peer lacks the method.
pub(super) async fn send_with_consent<C: RaftTypeConfig>(
    node: &gorums::Node,
    to: &Recipient<C>,
    request: &VoteRequest<C>,
    options: CallOptions,
) -> Option<Result<VoteResponse<C>, NodeError>> {
    request.leadership_transfer_from.as_ref()?;

    let result = NodeTarget::rpc(node, RaftMethods::TRANSFER_VOTE, (to.clone(), request.clone()))
        .options(options)
        .await;
    Some(result).filter(|result| !result.as_ref().is_err_and(|error| has_code(error, Code::Unimplemented)))
}
