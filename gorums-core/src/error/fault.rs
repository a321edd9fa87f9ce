//! A request's failure as the runtime tracks it, including whether the request may have taken effect. It
//! becomes a [`NodeError`](crate::NodeError) when it reaches the caller.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use tonic::Code;

use crate::error::{NodeErrorKind, ambiguity};

/// The cause of a fault, shared by all calls that it ended.
pub(crate) type Source = Arc<dyn Error + Send + Sync>;

/// A fault that is not assigned to a node yet.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: NodeErrorKind,
    pub(crate) source: Option<Source>,
    /// The request may have reached the node.
    pub(crate) sent: bool,
    /// The handler may have done work, whatever the kind says: the caller rejected its reply, or it got chunks of an upload.
    pub(crate) handled: bool,
    /// An earlier sending of the request, or attempt of the call, may have taken effect at the node.
    pub(crate) earlier: bool,
    /// Which limit has caused a fault of the kind `DeadlineExceeded`.
    pub(crate) time_limit: TimeLimit,
}

/// The time limit behind [`NodeErrorKind::DeadlineExceeded`]. It only affects the text of the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeLimit {
    /// The deadline of the call.
    Call,
    /// The `attempt_timeout`, at this node.
    Attempt,
    /// The `attempt_timeout` at other nodes, which put the quorum out of reach before this node had answered.
    OtherAttempts,
}

impl Fault {
    /// A fault of a request that was never sent.
    pub(crate) fn unsent(kind: NodeErrorKind, source: Option<Source>) -> Self {
        Self { kind, source, sent: false, handled: false, earlier: false, time_limit: TimeLimit::Call }
    }

    /// A fault of a request that may have reached the node.
    pub(crate) fn sent(kind: NodeErrorKind, source: Option<Source>) -> Self {
        Self { sent: true, ..Self::unsent(kind, source) }
    }

    /// The fault of an attempt that has reached its `attempt_timeout`.
    pub(crate) fn attempt_timed_out(sent: bool) -> Self {
        Self { sent, time_limit: TimeLimit::Attempt, ..Self::unsent(NodeErrorKind::DeadlineExceeded, None) }
    }

    /// The limit that has passed, if the fault is a timeout.
    pub(crate) fn exceeded_limit(&self) -> Option<TimeLimit> {
        matches!(self.kind, NodeErrorKind::DeadlineExceeded).then_some(self.time_limit)
    }

    /// Whether the call has ended without waiting for the node.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self.kind, NodeErrorKind::Cancelled)
            || self.exceeded_limit() == Some(TimeLimit::OtherAttempts)
    }

    /// A short description of the fault, without its node or source.
    pub(crate) fn description(&self) -> &dyn fmt::Display {
        match (self.is_abandoned(), self.sent) {
            (true, false) => &"not asked, as the call had ended already",
            (true, true) => &NodeErrorKind::Cancelled,
            _ if self.exceeded_limit() == Some(TimeLimit::Attempt) => {
                &"no reply within the `attempt_timeout`"
            }
            _ => &self.kind,
        }
    }

    /// Whether the node has refused the request because its deadline had passed, or because it lacks the method.
    pub(crate) fn is_unhandled(&self) -> bool {
        let NodeErrorKind::Status(status) = &self.kind else { return false };
        ambiguity::has_expired(status)
            || status.code() == Code::Unimplemented && !ambiguity::may_have_run(status)
    }

    /// Whether the node has certainly not handled the request, nor any earlier one of the call.
    pub(crate) fn is_missed(&self) -> bool {
        !self.earlier && (!self.sent || !self.handled && self.is_unhandled())
    }

    /// Whether the request may have taken effect.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.earlier || self.sent && (self.handled || self.kind.may_have_run())
    }
}
