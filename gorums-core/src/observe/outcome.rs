//! Call outcomes, and their labels in spans and metrics.

use crate::error::{NodeErrorKind, QuorumErrorKind};
use crate::method::CallType;

/// How a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallOutcome {
    Ok,
    /// The caller read all replies and interprets them itself.
    Ended,
    /// The caller dropped the call.
    Dropped,
    Incomplete,
    DeadlineExceeded,
    Cancelled,
    SendFailure,
    /// A node answered with an error.
    Status,
    Unavailable,
    ConnectionLost,
    QueueFull,
    Lagging,
    Overloaded,
    Decode,
    Encode,
    Overrun,
    Closed,
    /// The caller skipped or filtered out the call's only node.
    LeftOut,
}

impl CallOutcome {
    #[cfg(feature = "metrics-0-25")]
    pub(crate) const COUNT: usize = Self::LeftOut as usize + 1;

    /// Returns the label used in spans and metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Ended => "ended",
            Self::Dropped => "dropped",
            Self::Incomplete => "incomplete",
            Self::DeadlineExceeded => "deadline_exceeded",
            Self::Cancelled => "cancelled",
            Self::SendFailure => "send_failure",
            Self::Status => "status",
            Self::Unavailable => "unavailable",
            Self::ConnectionLost => "connection_lost",
            Self::QueueFull => "queue_full",
            Self::Lagging => "lagging",
            Self::Overloaded => "overloaded",
            Self::Decode => "decode",
            Self::Encode => "encode",
            Self::Overrun => "overrun",
            Self::Closed => "closed",
            Self::LeftOut => "left_out",
        }
    }
}

impl From<QuorumErrorKind> for CallOutcome {
    fn from(kind: QuorumErrorKind) -> Self {
        match kind {
            QuorumErrorKind::Incomplete => Self::Incomplete,
            QuorumErrorKind::DeadlineExceeded => Self::DeadlineExceeded,
            QuorumErrorKind::Cancelled => Self::Cancelled,
            QuorumErrorKind::SendFailure => Self::SendFailure,
        }
    }
}

impl From<&NodeErrorKind> for CallOutcome {
    fn from(kind: &NodeErrorKind) -> Self {
        match kind {
            NodeErrorKind::Status(_) | NodeErrorKind::Function(_) => Self::Status,
            NodeErrorKind::Unavailable => Self::Unavailable,
            NodeErrorKind::ConnectionLost => Self::ConnectionLost,
            NodeErrorKind::DeadlineExceeded => Self::DeadlineExceeded,
            NodeErrorKind::Cancelled => Self::Cancelled,
            NodeErrorKind::QueueFull => Self::QueueFull,
            NodeErrorKind::Lagging => Self::Lagging,
            NodeErrorKind::Overloaded => Self::Overloaded,
            NodeErrorKind::Decode => Self::Decode,
            NodeErrorKind::Encode => Self::Encode,
            NodeErrorKind::Overrun => Self::Overrun,
            NodeErrorKind::Closed => Self::Closed,
            NodeErrorKind::Skipped | NodeErrorKind::Filtered => Self::LeftOut,
        }
    }
}

/// Returns the label for a call type in spans and metrics.
pub(crate) fn type_label(call_type: CallType) -> &'static str {
    match call_type {
        CallType::Rpc => "rpc",
        CallType::Unicast => "unicast",
        CallType::Multicast => "multicast",
        CallType::QuorumCall => "quorum_call",
        CallType::StreamingQuorumCall => "streaming_quorum_call",
        CallType::Upload => "upload",
        CallType::QuorumUpload => "quorum_upload",
    }
}
