//! A request's failure as the runtime tracks it, including whether the request may have taken effect. It
//! becomes a [`NodeError`](crate::NodeError) when it reaches the caller.

use std::error::Error;
use std::fmt;
use std::iter::successors;
use std::sync::Arc;

use tonic::Code;

use crate::error::{NodeErrorKind, ambiguity};

/// The cause of a fault, shared by all the calls that failed because of it.
pub(crate) type Source = Arc<dyn Error + Send + Sync>;

/// A failure that has not yet been attributed to a node.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: NodeErrorKind,
    pub(crate) source: Option<Source>,
    /// The request may have reached the node.
    pub(crate) sent: bool,
    /// Whether the handler may have done work, regardless of `kind`. This is set if the handler replied but
    /// the caller rejected the reply, or if the handler received upload chunks.
    pub(crate) handled: bool,
    /// An earlier transmission of the request, or an earlier attempt of the call, may have taken effect on
    /// the node.
    pub(crate) earlier: bool,
    /// Which time limit caused a `DeadlineExceeded` fault.
    pub(crate) time_limit: TimeLimit,
}

/// The time limit behind [`NodeErrorKind::DeadlineExceeded`]. It affects only the error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeLimit {
    /// The call's deadline.
    Call,
    /// The `attempt_timeout` on this node.
    Attempt,
    /// The `attempt_timeout` on other nodes, which put the quorum out of reach before this node answered.
    OtherAttempts,
}

impl Fault {
    /// Creates a fault for a request that was never sent.
    pub(crate) fn unsent(kind: NodeErrorKind, source: Option<Source>) -> Self {
        Self { kind, source, sent: false, handled: false, earlier: false, time_limit: TimeLimit::Call }
    }

    /// Creates a fault for a request that may have reached the node.
    pub(crate) fn sent(kind: NodeErrorKind, source: Option<Source>) -> Self {
        Self { sent: true, ..Self::unsent(kind, source) }
    }

    /// Creates a fault for an attempt that reached its `attempt_timeout`.
    pub(crate) fn attempt_timed_out(sent: bool) -> Self {
        Self { sent, time_limit: TimeLimit::Attempt, ..Self::unsent(NodeErrorKind::DeadlineExceeded, None) }
    }

    /// Returns the fault's chain of sources, outermost first.
    pub(crate) fn causes(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        let source = self.source.as_deref().map(|source| source as &(dyn Error + 'static));
        successors(source, |&cause| cause.source())
    }

    /// Returns the limit that was exceeded, if the fault is a timeout.
    pub(crate) fn exceeded_limit(&self) -> Option<TimeLimit> {
        matches!(self.kind, NodeErrorKind::DeadlineExceeded).then_some(self.time_limit)
    }

    /// Returns whether the call ended without waiting for the node.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self.kind, NodeErrorKind::Cancelled)
            || self.exceeded_limit() == Some(TimeLimit::OtherAttempts)
    }

    /// Returns a short description of the fault, without its node or source.
    pub(crate) fn description(&self) -> &dyn fmt::Display {
        match (self.is_abandoned(), self.sent) {
            (true, false) => &"not sent, because the call had already ended",
            (true, true) => &NodeErrorKind::Cancelled,
            _ if self.exceeded_limit() == Some(TimeLimit::Attempt) => {
                &"no reply within the `attempt_timeout`"
            }
            _ => &self.kind,
        }
    }

    /// Returns whether the node rejected the request because its deadline had passed or its method is
    /// unknown.
    pub(crate) fn is_unhandled(&self) -> bool {
        let NodeErrorKind::Status(status) = &self.kind else { return false };
        ambiguity::has_expired(status)
            || status.code() == Code::Unimplemented && !ambiguity::may_have_run(status)
    }

    /// Returns whether it is certain that the node handled neither this request nor any earlier attempt.
    pub(crate) fn is_missed(&self) -> bool {
        !self.earlier && (!self.sent || !self.handled && self.is_unhandled())
    }

    /// Returns whether the request may have taken effect.
    pub(crate) fn is_ambiguous(&self) -> bool {
        self.earlier || self.sent && (self.handled || self.kind.may_have_run())
    }
}
