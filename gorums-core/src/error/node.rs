//! The error type for a call to one node.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use tonic::{Code, Status};

use crate::codec::MessageError;
use crate::error::stream::OUTDATED;
use crate::error::{ErrorClass, Fault, NodeErrorKind, StreamStatus, ambiguity, print};
use crate::id::NodeId;

/// An error from a call to one node.
///
/// It prints as a single line that identifies the node and the failure; the [source](Error::source) gives the
/// cause. `{error:#}` also prints the source and a failover's [earlier errors](Self::earlier_errors).
///
/// ```
/// # trait Register { fn add(&self, _: u64) -> gorums::Rpc<u64, ()>; }
/// # async fn run(node: impl Register) {
/// if let Err(error) = node.add(1).await {
///     println!("{error:#}"); // node 2 (10.0.0.2:80): no connection, .. : Connection refused
///     if !error.is_ambiguous() {
///         println!("nothing was added: it is safe to try again");
///     }
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct NodeError(Box<Details>);

/// The contents of a [`NodeError`]. They are boxed to keep `Result<_, NodeError>` small, because every reply
/// is moved through many functions inside such a `Result`.
#[derive(Clone)]
struct Details {
    node: NodeId,
    /// Whether one of the call's interceptors discarded the node's answer.
    left_out: bool,
    address: Arc<str>,
    fault: Fault,
    /// The errors from the other nodes in a failover.
    earlier_errors: Vec<NodeError>,
    /// The requests that produced this error. A test cluster uses them to trace the error to a handler panic.
    #[cfg(feature = "testing")]
    requests: Box<[crate::probe::RequestId]>,
}

impl Fault {
    /// Attributes the fault to a node.
    pub(crate) fn at(self, node: NodeId, address: Arc<str>) -> NodeError {
        NodeError(Box::new(Details {
            node,
            left_out: false,
            address,
            fault: self,
            earlier_errors: Vec::new(),
            #[cfg(feature = "testing")]
            requests: Box::default(),
        }))
    }
}

impl NodeError {
    /// Prepares this error to replace the `replaced` error, or a reply if `replaced` is `None`. If the
    /// request may have taken effect, this error becomes ambiguous.
    pub(crate) fn in_place_of(mut self, replaced: Option<&Self>) -> Self {
        self.0.fault.earlier |= replaced.is_some_and(|replaced| replaced.0.fault.earlier);

        // Replacing a reply or an ambiguous error does not undo the request's possible effects.
        if replaced.is_none_or(|replaced| replaced.is_ambiguous() && !self.is_ambiguous()) {
            self.0.fault.sent = true;
            self.0.fault.handled = true;
        }
        self
    }

    /// Attaches the `errors` from a failover's other nodes.
    pub(crate) fn with_earlier_errors(mut self, mut errors: Vec<Self>) -> Self {
        errors.retain(|error| {
            let Fault { kind, sent, .. } = &error.0.fault;
            self.0.fault.earlier |= error.is_ambiguous();

            // Omit the errors of nodes that the call never contacted.
            *sent
                || !matches!(
                    kind,
                    NodeErrorKind::Cancelled | NodeErrorKind::Overloaded | NodeErrorKind::Skipped
                )
        });

        self.0.earlier_errors = errors;
        self
    }

    /// Records that an earlier attempt of the call may have taken effect.
    pub(crate) fn after_earlier(mut self) -> Self {
        self.0.fault.earlier = true;
        self
    }

    /// Marks the error as discarded by an interceptor.
    pub(crate) fn left_out(mut self) -> Self {
        self.0.left_out = true;
        self
    }

    /// Adds this error to `errors`, replacing any earlier error from the same node. In a streaming call, a
    /// node can fail any number of times.
    pub(crate) fn replace_in(mut self, errors: &mut Vec<Self>) {
        errors.retain(|old| {
            let is_other = old.0.node != self.0.node;
            self.0.fault.earlier |= !is_other && old.is_ambiguous();
            is_other
        });
        errors.push(self);
    }

    /// Returns whether an interceptor discarded the node's answer, whether that was a reply or an error.
    pub(crate) fn was_discarded(&self) -> bool {
        self.0.left_out
    }

    /// Returns whether the caller skipped the node or filtered out its reply. This is neither a success nor a
    /// failure.
    pub(crate) fn is_left_out(&self) -> bool {
        matches!(self.0.fault.kind, NodeErrorKind::Skipped | NodeErrorKind::Filtered)
    }

    pub(crate) fn fault(&self) -> &Fault {
        &self.0.fault
    }

    /// Returns the requests whose handlers may have caused the error.
    #[cfg(feature = "testing")]
    pub(crate) fn requests(&self) -> &[crate::probe::RequestId] {
        &self.0.requests
    }

    #[cfg(feature = "testing")]
    pub(crate) fn set_requests(&mut self, requests: Box<[crate::probe::RequestId]>) {
        self.0.requests = requests;
    }

    /// The node's id.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// The kind of error.
    pub fn kind(&self) -> &NodeErrorKind {
        &self.0.fault.kind
    }

    /// The status, if the call failed with one. It usually comes from the node; see [`NodeErrorKind::Status`]
    /// for the exceptions. For a failed function, it is the status in the error's source chain.
    pub fn status(&self) -> Option<&Status> {
        match &self.0.fault.kind {
            NodeErrorKind::Status(status) => Some(status),
            NodeErrorKind::Function(_) => self.find_source().or_else(|| self.find_source::<Self>()?.status()),
            _ => None,
        }
    }

    /// The code of the [status](Self::status), or `None` if the call failed without one, for example because
    /// the node was down or did not answer in time.
    ///
    /// ```
    /// fn is_missing(error: &gorums::NodeError) -> bool {
    ///     error.code() == Some(gorums::Code::NotFound)
    /// }
    /// ```
    pub fn code(&self) -> Option<Code> {
        self.status().map(Status::code)
    }

    /// The status with which the node rejected or closed the whole stream, if that caused the failure. An
    /// example is an error from a [connect hook](crate::ServerBuilder::on_connect).
    pub fn stream_status(&self) -> Option<&Status> {
        self.0.fault.source.as_ref()?.downcast_ref::<StreamStatus>().map(|ended| &ended.status)
    }

    /// The errors from the other nodes that a [failover](crate::Rpc::failover) tried. Empty for all other
    /// calls.
    ///
    /// A failover returns the last node's error, but that node may be just a follower. Use this method to
    /// find the leader's error:
    ///
    /// ```
    /// # fn show(error: gorums::NodeError) {
    /// let mut all = error.earlier_errors().iter().chain([&error]);
    /// let reason = all.find(|error| error.code() == Some(gorums::Code::Aborted));
    /// # }
    /// ```
    ///
    /// Errors are listed in the order the nodes failed. A node that had not yet responded appears as
    /// [`Cancelled`](NodeErrorKind::Cancelled). After several [rounds](crate::Retry::rounds), the list holds
    /// each node's latest error. If that error was caused by the call ending, the node's error from the
    /// previous round is included too.
    pub fn earlier_errors(&self) -> &[Self] {
        &self.0.earlier_errors
    }

    /// Returns the first error of type `E` in the [source chain](Error::source), such as an error from the
    /// function passed to [`each`](crate::Each).
    pub fn find_source<E: Error + 'static>(&self) -> Option<&E> {
        std::iter::successors(self.source(), |&error| error.source()).find_map(|error| error.downcast_ref())
    }

    /// Classifies this error by how to handle it.
    pub fn class(&self) -> ErrorClass {
        self.0.fault.kind.class()
    }

    /// Whether retrying the same call unchanged may succeed later.
    pub fn is_transient(&self) -> bool {
        self.0.fault.kind.is_transient()
    }

    /// Whether the request may have taken effect even though the call failed. If not, it is always safe to
    /// resend.
    ///
    /// A status is ambiguous in these cases, and otherwise means that the request had no effect:
    ///
    /// - Its code is inconclusive: `UNKNOWN`, `INTERNAL`, `DEADLINE_EXCEEDED`, `CANCELLED` or `DATA_LOSS`.
    /// - A handler returned `UNAVAILABLE`, and did not say [`without_effect`](crate::WithoutEffect).
    /// - The handler used `?` on a gorums or tonic call. This includes a status whose source is the error of
    ///   such a call, or an `io::Error` from a lost connection.
    /// - An interceptor returned it after the handler had started, unless the handler's own error was not
    ///   ambiguous.
    ///
    /// A [`ServiceError`](crate::ServiceError) defines its own ambiguity.
    ///
    /// All attempts count: if an earlier attempt lost its connection, the error is ambiguous regardless of
    /// how the node answered the last one.
    pub fn is_ambiguous(&self) -> bool {
        self.0.fault.is_ambiguous()
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { node, address, fault, earlier_errors, .. } = &*self.0;
        let earlier = if fault.earlier { ", where an earlier attempt may have taken effect" } else { "" };
        let what = fault.description();
        print(f, format_args!("node {node} ({address}){earlier}: {what}"), self.source())?;

        // With `{:#}`, the method has already been printed as part of the cause.
        let cause = self.source().filter(|_| matches!(fault.kind, NodeErrorKind::Encode) && !f.alternate());
        let method = cause.and_then(|cause| cause.downcast_ref::<MessageError>()?.method());
        method.map_or(Ok(()), |method| write!(f, ": {method}"))?;

        if !f.alternate() && self.find_source().is_some_and(StreamStatus::is_outdated) {
            write!(f, " ({OUTDATED})")?;
        }

        let listed = if f.alternate() { &earlier_errors[..] } else { &[] };
        listed.iter().try_for_each(|error| write!(f, "; earlier, {error:#}"))
    }
}

/// Prints the same as `{:#}`, for `unwrap` and for errors returned from `main`.
impl fmt::Debug for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

impl Error for NodeError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match &self.0.fault.source {
            Some(source) => Some(&**source),
            // The message already includes the status, so the next link in the chain is the status's own
            // source.
            None => self.status()?.source(),
        }
    }
}

impl From<NodeError> for Status {
    /// Lets a handler propagate errors from other nodes with `?`. The handler may already have done part of
    /// its work, so its caller always sees an [ambiguous](NodeError::is_ambiguous) error. A handler that only
    /// forwards the request should use [`NodeError::into_forwarded_status`] instead.
    ///
    /// A status keeps its code. A timeout maps to `DEADLINE_EXCEEDED`, and a down, disconnected or lagging
    /// node to `UNAVAILABLE`. Overload, a full queue or an overrun maps to `RESOURCE_EXHAUSTED`, and an
    /// encoding or decoding failure to `INTERNAL`. A cancelled request or a closed or excluded node maps to
    /// `CANCELLED`.
    ///
    /// The status for a failover's error includes the address and message of every node that was tried. If
    /// your callers must not see these, map the error to your own status.
    fn from(error: NodeError) -> Self {
        ambiguity::mark_ambiguous(error.summary())
    }
}

impl NodeError {
    /// Returns a status with a matching code and this error's message. It does not record ambiguity.
    pub(super) fn summary(&self) -> Status {
        let code = match &self.0.fault.kind {
            NodeErrorKind::Status(status) => status.code(),
            NodeErrorKind::Function(class) => match (self.status(), class) {
                (Some(status), _) => status.code(),
                (None, ErrorClass::Transient) => Code::Unavailable,
                (None, ErrorClass::SteppedDown) => Code::FailedPrecondition,
                (None, ErrorClass::Permanent) => Code::Unknown,
            },
            NodeErrorKind::Unavailable | NodeErrorKind::ConnectionLost | NodeErrorKind::Lagging => {
                Code::Unavailable
            }
            NodeErrorKind::DeadlineExceeded => Code::DeadlineExceeded,
            NodeErrorKind::Cancelled
            | NodeErrorKind::Closed
            | NodeErrorKind::Skipped
            | NodeErrorKind::Filtered => Code::Cancelled,
            NodeErrorKind::QueueFull | NodeErrorKind::Overloaded | NodeErrorKind::Overrun => {
                Code::ResourceExhausted
            }
            NodeErrorKind::Encode | NodeErrorKind::Decode => Code::Internal,
        };
        Status::new(code, format!("{self:#}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Source;

    fn error(fault: Fault) -> NodeError {
        fault.at(NodeId::new(2).unwrap(), "10.0.0.2:80".into())
    }

    #[test]
    fn message_includes_node_failure_and_cause() {
        let cause: Source = Arc::new(std::io::Error::other("connection refused"));
        let error = error(Fault::unsent(NodeErrorKind::Unavailable, Some(cause)));

        assert_eq!(
            error.to_string(),
            "node 2 (10.0.0.2:80): no connection, never sent (is the node up, and its address \
             right?)"
        );

        let with_cause = format!("{error}: connection refused");
        assert_eq!(format!("{error:#}"), with_cause);

        let status = Status::from(error);
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(status.message(), with_cause.as_str());
    }

    #[test]
    fn only_a_status_has_a_code() {
        let rejected = error(Fault::sent(NodeErrorKind::Status(Status::not_found("")), None));
        let timed_out = error(Fault::sent(NodeErrorKind::DeadlineExceeded, None));

        assert_eq!(rejected.code(), Some(Code::NotFound));
        assert_eq!(timed_out.code(), None);
    }

    #[test]
    fn ambiguity_depends_on_kind_and_whether_request_was_sent() {
        assert!(!error(Fault::unsent(NodeErrorKind::DeadlineExceeded, None)).is_ambiguous());
        assert!(error(Fault::sent(NodeErrorKind::DeadlineExceeded, None)).is_ambiguous());
        assert!(error(Fault::sent(NodeErrorKind::ConnectionLost, None)).is_ambiguous());
        assert!(!error(Fault::sent(NodeErrorKind::Status(Status::not_found("")), None)).is_ambiguous());
    }
}
