//! The append reply types for openraft 0.10.2 and later.

use openraft::RaftTypeConfig;
use openraft::raft::{AppendError, AppendResult, StreamAppendResult};
use openraft::type_config::alias::{LogIdOf, VoteOf};

/// openraft's reply to one append.
pub(crate) type AppendReply<C> = AppendResult<C>;
/// The result reported to openraft for each append in a stream.
pub(crate) type StreamResult<C> = AppendResult<C>;

/// A copy of the reply type from openraft's alpha release, which is still the wire format. This type cannot
/// carry a conflict hint.
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(bound = ""))]
pub(crate) enum AppendEntriesResponse<C: RaftTypeConfig> {
    Success,
    PartialSuccess(Option<LogIdOf<C>>),
    Conflict,
    HigherVote(VoteOf<C>),
}

/// Validates a reply with `check`, and returns it unchanged, including any conflict hint.
pub(crate) fn checked<C: RaftTypeConfig, E>(
    reply: AppendReply<C>,
    check: impl FnOnce(AppendEntriesResponse<C>) -> Result<StreamAppendResult<C>, E>,
) -> Result<StreamResult<C>, E> {
    let response = match &reply {
        Ok(matching) => AppendEntriesResponse::PartialSuccess(matching.clone()),
        Err(rejection) => to_wire(Err(rejection.clone()), None),
    };
    check(response).map(|_| reply)
}

/// Converts an append reply to its wire format. `last` is the log id at which the append ends.
pub(crate) fn to_wire<C: RaftTypeConfig>(
    reply: AppendReply<C>,
    last: Option<&LogIdOf<C>>,
) -> AppendEntriesResponse<C> {
    match reply {
        Ok(matching) if matching.as_ref() == last => AppendEntriesResponse::Success,
        Ok(matching) => AppendEntriesResponse::PartialSuccess(matching),
        Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendEntriesResponse::Conflict,
        Err(AppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
    }
}
