//! The state of one call's request to one node.

use smallvec::SmallVec;

use crate::error::Fault;
use crate::link::ids::Epoch;

/// A call's records, indexed by target.
pub(crate) type Records = SmallVec<Record, 4>;

/// The state of one request. `Replied`, `Failed`, `Undelivered` and `Skipped` are final, unless a retry
/// resets the request to `Held`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Held back by the call, for a later stage or attempt.
    Held,
    /// Waiting in the node's queue.
    Queued,
    /// Handed to the stream with this epoch.
    Sent(Epoch),
    /// The node replied successfully. A one-way message also reaches this state once it is sent.
    Replied,
    /// The request failed, but may have reached a handler.
    Failed,
    /// The request definitely did not reach a handler.
    Undelivered,
    /// The caller has no request for this node.
    Skipped,
}

impl Progress {
    /// Returns whether the request is still held back, queued, or waiting for its reply.
    pub(crate) fn is_unfinished(self) -> bool {
        self == Self::Held || self.is_in_flight()
    }

    /// Returns whether the request is queued or sent, and has no final answer yet.
    pub(crate) fn is_in_flight(self) -> bool {
        matches!(self, Self::Queued | Self::Sent(_))
    }
}

/// Why a request may have been executed even if it ends with an error. Once set, it is never cleared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AmbiguityCause {
    None,
    /// The upload's handler may have read some of the chunks.
    ChunksSent,
    /// The request was sent before: on a stream that broke, or in an earlier attempt.
    EarlierAttempt,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) progress: Progress,
    pub(super) ambiguity: AmbiguityCause,
    /// Whether an earlier attempt was cancelled. If so, a `CANCELLED` status may belong to that attempt.
    pub(super) has_cancelled_attempt: bool,
}

impl Record {
    pub(super) const QUEUED: Self =
        Self { progress: Progress::Queued, ambiguity: AmbiguityCause::None, has_cancelled_attempt: false };

    /// Makes a fault ambiguous if this request may already have taken effect.
    pub(crate) fn mark_ambiguous_if_in_doubt(self, fault: &mut Fault) {
        match self.ambiguity {
            AmbiguityCause::None => {}
            AmbiguityCause::ChunksSent => {
                fault.sent = true;
                fault.handled = true;
            }
            AmbiguityCause::EarlierAttempt => fault.earlier = true,
        }
    }
}
