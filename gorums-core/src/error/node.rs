//! The error of one node.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use tonic::{Code, Status};

use crate::codec::MessageError;
use crate::error::stream::OUTDATED;
use crate::error::{ErrorClass, StreamStatus, ambiguity, print};
use crate::id::NodeId;
use crate::util::one_line::OneLine;

/// The cause of a fault, shared by all calls that it ended.
pub(crate) type Source = Arc<dyn Error + Send + Sync>;

/// What happened to a call on one node.
///
/// ```
/// # fn show(error: gorums::QuorumError) {
/// use gorums::NodeErrorKind;
///
/// for failure in error.nodes() {
///     match failure.kind() {
///         NodeErrorKind::Unavailable => println!("node {} is down", failure.node()),
///         NodeErrorKind::Status(status) => println!("node {} says: {}", failure.node(), status.message()),
///         other => println!("node {}: {other}", failure.node()),
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NodeErrorKind {
    /// The call failed with a status. Usually, the node answered with it: its handler returned an error, or it does
    /// not know the method.
    ///
    /// gorums itself creates the status, and the request is not handled, if
    ///
    /// - the request is too long (`OUT_OF_RANGE`);
    /// - a [failover](crate::Rpc::failover) is to nodes of another configuration (`INVALID_ARGUMENT`);
    /// - a staged call or a failover is [uncancellable](crate::QuorumCall::uncancellable) (`INVALID_ARGUMENT`);
    /// - a handler calls its own node before it has [released](crate::ServerContext::release) its turn (`INTERNAL`). The request of an
    ///   uncancellable call is still handled later.
    ///
    /// An interceptor of the call can also [create](NodeError::from_status) one.
    ///
    /// The details of a status may be any bytes, and reach a Rust caller unchanged. A Go caller sees them as a list of typed
    /// messages: the field `details` if they are an encoded `google.rpc.Status`, and otherwise one detail without a type.
    ///
    /// If a handler returns `Err` with the code `OK`, the caller gets `INTERNAL`. In a streaming call, the node's replies
    /// just end, without an error.
    ///
    /// Errors and logs escape the control characters in the text of a status, so that its sender cannot forge a line of the log.
    /// `status.message()` is the text as it was sent.
    Status(Status),
    /// There is no connection, and the request was never sent.
    Unavailable,
    /// The connection broke after the request was sent. It is unknown whether the request took effect.
    ConnectionLost,
    /// The deadline, or the [`attempt_timeout`](crate::Retry::attempt_timeout), passed before a reply arrived.
    DeadlineExceeded,
    /// The call ended before this node replied: it was cancelled, or the other nodes decided it. The text of
    /// the error says whether the node was asked at all.
    Cancelled,
    /// The queue to this node was full and did not take the request.
    QueueFull,
    /// The node [lags](crate::NodeState::Lagging): the call was made without it, and the request was never sent.
    Lagging,
    /// The request could not be encoded, and was never sent. This only happens with plain serde types.
    Encode,
    /// The reply could not be decoded.
    Decode,
    /// The caller read the replies of a streaming call too slowly, so its mailbox is full.
    Overrun,
    /// The node was closed, with its configuration or with the server that it was connected to.
    Closed,
    /// The caller skipped this node, in a request mapping or an interceptor of the call. This is neither a
    /// success nor a failure.
    Skipped,
    /// The node replied, but a filter or an interceptor of the call left the reply out. This is neither a
    /// success nor a failure.
    Filtered,
    /// Calls arrive faster than the nodes answer them, so this one was sent to no node. See
    /// [`admission_control`](crate::ConfigurationBuilder::admission_control).
    Overloaded,
    /// The function of [`each`](crate::Each) returned an error of this class. [`NodeError::find_source`] has the error.
    Function(ErrorClass),
}

impl fmt::Display for NodeErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Function(_) => "the function failed",
            Self::Status(status) if ambiguity::is_unsent(status) => {
                return write!(f, "refused at the caller: {}", OneLine(status.message()));
            }
            Self::Status(status) if status.message().is_empty() => {
                return write!(f, "the node answered {:?}", status.code());
            }
            Self::Status(status) => {
                return write!(f, "the node answered {:?}: {}", status.code(), OneLine(status.message()));
            }
            Self::Unavailable => "no connection, never sent (is the node up, and its address right?)",
            Self::ConnectionLost => {
                "the connection broke after the request was sent, so it may have taken effect"
            }
            Self::DeadlineExceeded => "no reply before the deadline",
            Self::Cancelled => "not waited for, as the call had ended already",
            Self::QueueFull => "its queue is full: await calls before you send more, or raise `queue_limit`",
            Self::Lagging => "the node does not keep up, so the request was never sent",
            Self::Overloaded => {
                "overloaded: the call was sent to no node; try again later, or call less often"
            }
            Self::Encode => "the request could not be encoded, never sent",
            Self::Decode => {
                "its reply could not be decoded (do both ends have the same schema and `max_message_size`?)"
            }
            Self::Overrun => "the caller read the replies too slowly",
            Self::Closed => "the node was closed",
            Self::Skipped => "skipped: the call had no request for it",
            Self::Filtered => "its reply was filtered out by the caller",
        })
    }
}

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

    pub(crate) fn at(self, node: NodeId, address: Arc<str>) -> NodeError {
        NodeError(Box::new(Details {
            node,
            left_out: false,
            address,
            fault: self,
            earlier_errors: Vec::new(),
            note: String::new(),
            #[cfg(feature = "testing")]
            requests: Box::default(),
        }))
    }
}

/// Why a call failed on one node.
///
/// It prints on one line: which node, and what happened there. The [source](Error::source) says why it happened.
/// `{error:#}` prints the source, too, and the [earlier errors](Self::earlier_errors) of a failover.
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

/// Boxed, because each reply passes through many functions in a `Result` that has room for an error.
#[derive(Clone)]
struct Details {
    node: NodeId,
    /// Whether an interceptor of the call has left out the answer of the node.
    left_out: bool,
    address: Arc<str>,
    fault: Fault,
    /// The errors of the other nodes of a failover.
    earlier_errors: Vec<NodeError>,
    /// Advice on the options of the call; usually empty.
    note: String,
    /// The requests that this error stands for, so that a test cluster can trace it to a panic.
    #[cfg(feature = "testing")]
    requests: Box<[crate::probe::RequestId]>,
}

impl NodeError {
    /// The same error, in place of a reply, or of the error `replaced`.
    pub(crate) fn in_place_of(mut self, replaced: Option<&Self>) -> Self {
        self.0.fault.earlier |= replaced.is_some_and(|replaced| replaced.0.fault.earlier);
        // After a reply, the node has handled the request all the same.
        if replaced.is_none_or(|replaced| replaced.is_ambiguous() && !self.is_ambiguous()) {
            (self.0.fault.sent, self.0.fault.handled) = (true, true);
        }
        self
    }

    /// The error of a failover whose other nodes have ended with these `errors`.
    pub(crate) fn with_earlier_errors(mut self, mut errors: Vec<Self>) -> Self {
        errors.retain(|error| {
            let Fault { kind, sent, .. } = &error.0.fault;
            self.0.fault.earlier |= error.is_ambiguous();
            // Leave out the nodes that the call has not asked.
            *sent
                || !matches!(
                    kind,
                    NodeErrorKind::Cancelled | NodeErrorKind::Overloaded | NodeErrorKind::Skipped
                )
        });
        self.0.earlier_errors = errors;
        self
    }

    /// Adds advice to the text of the error.
    pub(crate) fn set_note(&mut self, note: String) {
        self.0.note = note;
    }

    /// The same error, where an earlier attempt of the call may have taken effect.
    pub(crate) fn after_earlier(mut self) -> Self {
        self.0.fault.earlier = true;
        self
    }

    /// The same error, which an interceptor has left out.
    pub(crate) fn left_out(mut self) -> Self {
        self.0.left_out = true;
        self
    }

    /// Adds the error to others, in place of an earlier one of the same node: in a streaming call, a node can fail any
    /// number of times.
    pub(crate) fn replace_in(mut self, errors: &mut Vec<Self>) {
        errors.retain(|old| {
            let is_other = old.0.node != self.0.node;
            self.0.fault.earlier |= !is_other && old.is_ambiguous();
            is_other
        });
        errors.push(self);
    }

    /// Whether an interceptor has left out what the node answered, be it a reply or an error.
    pub(crate) fn was_left_out(&self) -> bool {
        self.0.left_out
    }

    /// Whether the caller left the node or its reply out: neither a success nor a failure.
    pub(crate) fn is_left_out(&self) -> bool {
        matches!(self.0.fault.kind, NodeErrorKind::Skipped | NodeErrorKind::Filtered)
    }

    pub(crate) fn fault(&self) -> &Fault {
        &self.0.fault
    }

    /// The requests whose handlers may have caused the error.
    #[cfg(feature = "testing")]
    pub(crate) fn requests(&self) -> &[crate::probe::RequestId] {
        &self.0.requests
    }

    #[cfg(feature = "testing")]
    pub(crate) fn set_requests(&mut self, requests: Box<[crate::probe::RequestId]>) {
        self.0.requests = requests;
    }

    /// The id of the node.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// What happened.
    pub fn kind(&self) -> &NodeErrorKind {
        &self.0.fault.kind
    }

    /// The status, if the call failed with one. Usually, the node answered with it;
    /// [`NodeErrorKind::Status`] lists the exceptions. For a failed function, it is the status among its sources.
    pub fn status(&self) -> Option<&Status> {
        match &self.0.fault.kind {
            NodeErrorKind::Status(status) => Some(status),
            NodeErrorKind::Function(_) => self.find_source().or_else(|| self.find_source::<Self>()?.status()),
            _ => None,
        }
    }

    /// The status with which the node refused or ended its whole stream, if that failed the call. An example is the error of
    /// a [connect hook](crate::ServerBuilder::on_connect).
    pub fn stream_status(&self) -> Option<&Status> {
        self.0.fault.source.as_ref()?.downcast_ref::<StreamStatus>().map(|ended| &ended.status)
    }

    /// If this is the error of a [failover](crate::Rpc::failover), the errors of the other nodes that it has asked. Empty for
    /// all other calls.
    ///
    /// A failover fails with the error of its last node, which may only be a follower. The leader's reason is then here:
    ///
    /// ```
    /// # fn show(error: gorums::NodeError) {
    /// let mut all = error.earlier_errors().iter().chain([&error]);
    /// let reason = all.find(|error| error.status().is_some_and(|status| status.code() == gorums::Code::Aborted));
    /// # }
    /// ```
    ///
    /// They are in the order in which the nodes have failed. A node that was still silent is listed as
    /// [`Cancelled`](NodeErrorKind::Cancelled). After several [rounds](crate::Retry::rounds), each node has its latest error. If the
    /// end of the call has caused that error, the node's error from the round before is listed too.
    pub fn earlier_errors(&self) -> &[Self] {
        &self.0.earlier_errors
    }

    /// The first of the [sources](Error::source) that has this type, such as the error of the function of
    /// [`each`](crate::Each).
    pub fn find_source<E: Error + 'static>(&self) -> Option<&E> {
        std::iter::successors(self.source(), |&error| error.source()).find_map(|error| error.downcast_ref())
    }

    /// What to do after this error.
    pub fn class(&self) -> ErrorClass {
        self.0.fault.kind.class()
    }

    /// Whether the same call may succeed later with no change by the caller.
    pub fn is_transient(&self) -> bool {
        self.0.fault.kind.is_transient()
    }

    /// Whether the request may have taken effect although the call failed. If not, it is always safe to send it
    /// again.
    ///
    /// If the node answered with a status, the request had no effect, with two exceptions: the code leaves this open
    /// (`UNKNOWN`, `INTERNAL`, `DEADLINE_EXCEEDED`, `CANCELLED`, `DATA_LOSS`), or the handler passed on an ambiguous
    /// error, such as that of a tonic call whose connection broke. A [`ServiceError`](crate::ServiceError) decides for itself.
    ///
    /// The status of a tonic client's call is ambiguous if that call timed out or broke after connecting, if a proxy answered with
    /// an HTTP status of 500 or more, or if a message was too long to decode. So is a status whose source is the `io::Error` of a lost
    /// connection. A handler that makes its own status from such an error has to attach the error with `Status::set_source`:
    /// tonic's conversion from `io::Error` does not keep it.
    ///
    /// All attempts count: if an earlier one was lost with its connection, the error is ambiguous, whatever the
    /// node answered to the last one.
    pub fn is_ambiguous(&self) -> bool {
        self.0.fault.is_ambiguous()
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { node, address, fault, earlier_errors, note, .. } = &*self.0;
        let earlier = if fault.earlier { ", where an earlier attempt may have taken effect" } else { "" };
        let what = fault.description();
        print(f, format_args!("node {node} ({address}){earlier}: {what}"), self.source())?;
        // `{:#}` has printed the method with the cause.
        let cause = self.source().filter(|_| matches!(fault.kind, NodeErrorKind::Encode) && !f.alternate());
        let method = cause.and_then(|cause| cause.downcast_ref::<MessageError>()?.method());
        method.map_or(Ok(()), |method| write!(f, ": {method}"))?;
        if !f.alternate() && self.find_source().is_some_and(StreamStatus::is_outdated) {
            write!(f, " ({OUTDATED})")?;
        }
        if !note.is_empty() {
            write!(f, " ({note})")?;
        }
        let shown = if f.alternate() { &earlier_errors[..] } else { &[] };
        shown.iter().try_for_each(|error| write!(f, "; earlier, {error:#}"))
    }
}

/// Prints the same as `{:#}`, for `unwrap`, and for errors that `main` returns.
impl fmt::Debug for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

impl Error for NodeError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match &self.0.fault.source {
            Some(source) => Some(&**source),
            // The text of the error has all of the status, but not what the status has as its own cause.
            None => self.status()?.source(),
        }
    }
}

impl From<NodeError> for Status {
    /// Lets a handler pass on the errors of other nodes with `?`. If the nested call may have taken effect,
    /// the status says so, and the error of the handler's caller [is ambiguous](NodeError::is_ambiguous),
    /// whatever its code. To pass on the node's details and metadata, too, use [`NodeError::into_forwarded_status`].
    ///
    /// A status keeps its code. A timeout gives `DEADLINE_EXCEEDED`, and a node that is down, lost or lagging gives `UNAVAILABLE`.
    /// An overload, a full queue or an overrun gives `RESOURCE_EXHAUSTED`, and a failure to encode or decode gives `INTERNAL`.
    /// A node that was cancelled, closed or left out gives `CANCELLED`.
    fn from(error: NodeError) -> Self {
        let code = match &error.0.fault.kind {
            NodeErrorKind::Status(status) => status.code(),
            NodeErrorKind::Function(class) => match (error.status(), class) {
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
        ambiguity::of_nested_call(code, format!("{error:#}"), error.is_ambiguous())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(fault: Fault) -> NodeError {
        fault.at(NodeId::new(2).unwrap(), "10.0.0.2:80".into())
    }

    #[test]
    fn says_which_node_what_and_why() {
        let cause: Source = Arc::new(std::io::Error::other("connection refused"));
        let error = error(Fault::unsent(NodeErrorKind::Unavailable, Some(cause)));
        assert_eq!(
            error.to_string(),
            "node 2 (10.0.0.2:80): no connection, never sent (is the node up, and its address right?)"
        );
        let with_cause = format!("{error}: connection refused");
        assert_eq!(format!("{error:#}"), with_cause);
        let status = Status::from(error);
        assert_eq!((status.code(), status.message()), (Code::Unavailable, with_cause.as_str()));
    }

    #[test]
    fn what_was_never_sent_is_never_ambiguous() {
        assert!(!error(Fault::unsent(NodeErrorKind::DeadlineExceeded, None)).is_ambiguous());
        assert!(error(Fault::sent(NodeErrorKind::DeadlineExceeded, None)).is_ambiguous());
        assert!(error(Fault::sent(NodeErrorKind::ConnectionLost, None)).is_ambiguous());
        assert!(!error(Fault::sent(NodeErrorKind::Status(Status::not_found("")), None)).is_ambiguous());
    }
}
