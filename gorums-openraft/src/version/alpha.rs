//! The replies to appends in openraft 0.10.0-alpha.37.

use openraft::RaftTypeConfig;
pub(crate) use openraft::raft::AppendEntriesResponse;
use openraft::raft::StreamAppendResult;
#[cfg(feature = "serde")]
use openraft::type_config::alias::LogIdOf;

/// openraft's reply to one append.
pub(crate) type AppendReply<C> = AppendEntriesResponse<C>;
/// What openraft learns of each append in a stream.
pub(crate) type StreamResult<C> = StreamAppendResult<C>;

/// Converts a reply with `check`, which compares it with its append.
pub(crate) fn checked<C: RaftTypeConfig, E>(
    reply: AppendReply<C>,
    check: impl FnOnce(AppendEntriesResponse<C>) -> Result<StreamAppendResult<C>, E>,
) -> Result<StreamResult<C>, E> {
    check(reply)
}

/// The form on the wire of the reply to an append.
#[cfg(feature = "serde")]
pub(crate) fn to_wire<C: RaftTypeConfig>(
    reply: AppendReply<C>,
    _last: Option<&LogIdOf<C>>,
) -> AppendEntriesResponse<C> {
    reply
}
