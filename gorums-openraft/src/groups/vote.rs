//! The wire format of a vote request outside a leadership transfer.
//!
//! During a transfer, the candidate may override the old leader's lease. openraft signals this with the old
//! leader's vote, so such a request is sent in full, through a separate method.

use openraft::RaftTypeConfig;
use openraft::raft::VoteRequest;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::{Deserialize, Serialize};

/// A vote request that cannot override a lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct PlainVoteRequest<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    last_log_id: Option<LogIdOf<C>>,
    /// Always false, and ignored. The last release's nodes cannot decode a request without this field.
    reserved: bool,
}

impl<C: RaftTypeConfig> From<VoteRequest<C>> for PlainVoteRequest<C> {
    fn from(request: VoteRequest<C>) -> Self {
        Self { vote: request.vote, last_log_id: request.last_log_id, reserved: false }
    }
}

impl<C: RaftTypeConfig> From<PlainVoteRequest<C>> for VoteRequest<C> {
    fn from(request: PlainVoteRequest<C>) -> Self {
        Self::new(request.vote, request.last_log_id)
    }
}
