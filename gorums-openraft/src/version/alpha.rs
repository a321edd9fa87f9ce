//! The append reply types for openraft 0.10.0-alpha.37.

use openraft::RaftTypeConfig;
pub(crate) use openraft::raft::AppendEntriesResponse;
use openraft::raft::StreamAppendResult;
#[cfg(feature = "serde")]
use openraft::type_config::alias::LogIdOf;

/// openraft's reply to one append.
pub(crate) type AppendReply<C> = AppendEntriesResponse<C>;
/// The result reported to openraft for each append in a stream.
pub(crate) type StreamResult<C> = StreamAppendResult<C>;

/// Converts a reply using `check`, which validates it against the append that was sent.
pub(crate) fn checked<C: RaftTypeConfig, E>(
    reply: AppendReply<C>,
    check: impl FnOnce(AppendEntriesResponse<C>) -> Result<StreamAppendResult<C>, E>,
) -> Result<StreamResult<C>, E> {
    check(reply)
}

/// Converts an append reply to its wire format.
#[cfg(feature = "serde")]
pub(crate) fn to_wire<C: RaftTypeConfig>(
    reply: AppendReply<C>,
    _last: Option<&LogIdOf<C>>,
) -> AppendEntriesResponse<C> {
    reply
}
