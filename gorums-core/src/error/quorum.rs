//! The error type for quorum calls.

use std::error::Error;
use std::fmt;

use tonic::{Code, Status};

use crate::error::reason::ReasonForCall;
use crate::error::{ErrorClass, NodeError, NodeErrorKind, Reason, TimeLimit, ambiguity};
use crate::util::ordered::sort_by_key;

/// The maximum number of *bystanders* that an error lists individually. A bystander is a node that did not
/// fail, but that the call left out or did not wait for. The limit covers all nodes in a typical consensus
/// group.
const MAX_LISTED_BYSTANDERS: usize = 8;

/// Why a quorum was not reached.
///
/// ```
/// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
/// # async fn run(nodes: impl Register) {
/// use gorums::QuorumErrorKind;
///
/// match nodes.read(()).majority().await {
///     Ok(value) => println!("{value}"),
///     Err(error) if error.kind() == QuorumErrorKind::DeadlineExceeded => println!("too slow: {error}"),
///     Err(error) => println!("{error}"),
/// }
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumErrorKind {
    /// The quorum is out of reach: too many nodes have failed, or there were never enough.
    /// A call that is rejected due to [overload](QuorumError::is_overloaded) also has this kind.
    Incomplete,
    /// The deadline passed first. This kind is also used if the call fails after the last attempt on a node
    /// hits its `attempt_timeout`. If a handler's nested call times out, the handler's node fails with a
    /// `DEADLINE_EXCEEDED` status instead.
    DeadlineExceeded,
    /// The call was cancelled first.
    Cancelled,
    /// A one-way message could not be sent to enough nodes.
    SendFailure,
}

impl QuorumErrorKind {
    /// Returns the error kind to report for a call that failed with `errors`, and the error kind to assign to
    /// the nodes that have not answered.
    ///
    /// If any node timed out, the call has missed its deadline, whether the caller or the node noticed it
    /// first. A separate deadline that a node sets for itself does not count, because it is reported as an
    /// ordinary status.
    pub(crate) fn given(self, errors: &[NodeError]) -> (Self, NodeErrorKind) {
        let is_timeout = |error: &NodeError| matches!(error.kind(), NodeErrorKind::DeadlineExceeded);
        if self == Self::DeadlineExceeded || errors.iter().any(is_timeout) {
            (Self::DeadlineExceeded, NodeErrorKind::DeadlineExceeded)
        } else {
            (self, NodeErrorKind::Cancelled)
        }
    }
}

/// An error from a quorum call. It records how many replies were needed and received, and what happened on
/// each node that did not contribute.
///
/// `{error}` prints all of this on one line, and `{error:#}` prints one line per node. If more than eight
/// nodes were excluded or not waited for, the message shows only their count; [`nodes`](Self::nodes) still
/// returns their errors. There is no [source](Error::source), because the nodes may have failed for different
/// reasons.
///
/// ```
/// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
/// # async fn run(nodes: impl Register) {
/// if let Err(error) = nodes.write(7).majority().await {
///     println!("{} of {} replies", error.replies(), error.needed());
///     for failure in error.nodes() {
///         println!("node {}: {}", failure.node(), failure.kind());
///     }
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct QuorumError {
    details: Box<Details>,
}

#[derive(Clone)]
struct Details {
    kind: QuorumErrorKind,
    method: &'static str,
    needed: usize,
    replies: usize,
    size: usize,
    nodes: Vec<NodeError>,
    reason: Option<Reason>,
}

impl QuorumError {
    pub(crate) fn new(
        kind: QuorumErrorKind,
        method: &'static str,
        (needed, replies, size): (usize, usize, usize),
        mut nodes: Vec<NodeError>,
    ) -> Self {
        sort_by_key(&mut nodes, NodeError::node);
        Self { details: Box::new(Details { kind, method, needed, replies, size, nodes, reason: None }) }
    }

    /// Adds the errors of members that counted towards the quorum, but could not be called.
    pub(crate) fn with_absent(mut self, errors: Vec<NodeError>) -> Self {
        if !errors.is_empty() {
            self.details.size += errors.len();
            self.details.nodes.extend(errors);
            sort_by_key(&mut self.details.nodes, NodeError::node);
        }
        self
    }

    pub(crate) fn because(mut self, reason: Option<Reason>) -> Self {
        self.details.reason = reason.filter(|reason| *reason != Reason::TooFewLeft);
        self
    }

    /// Why the quorum was not reached.
    pub fn kind(&self) -> QuorumErrorKind {
        self.details.kind
    }

    /// Why the [quorum rule](crate::quorum::QuorumRule) could not decide; `None` if it gave no reason other
    /// than `TooFewLeft`.
    pub fn reason(&self) -> Option<&Reason> {
        self.details.reason.as_ref()
    }

    /// The full name of the method that was called.
    pub fn method(&self) -> &'static str {
        self.details.method
    }

    /// The number of replies required, or 0 for `Members::call`, quorum functions, and rules that do more
    /// than count nodes.
    pub fn needed(&self) -> usize {
        self.details.needed
    }

    /// How many nodes answered successfully.
    pub fn replies(&self) -> usize {
        self.details.replies
    }

    /// How many nodes the configuration has.
    pub fn size(&self) -> usize {
        self.details.size
    }

    /// The errors from all nodes that did not contribute, sorted by node id.
    ///
    /// Nodes that the caller excluded appear as [`NodeErrorKind::Skipped`] or [`NodeErrorKind::Filtered`].
    /// Nodes that had not answered when the call failed appear as [`NodeErrorKind::Cancelled`], or
    /// [`NodeErrorKind::DeadlineExceeded`] if it timed out.
    pub fn nodes(&self) -> &[NodeError] {
        &self.details.nodes
    }

    /// Returns the first node's error, which is the only error in a call to a single node.
    pub(crate) fn into_first(mut self) -> Option<NodeError> {
        let nodes = &mut self.details.nodes;
        (!nodes.is_empty()).then(|| nodes.swap_remove(0))
    }

    /// Classifies this error according to how it should be handled.
    ///
    /// A timeout is transient. If the quorum was out of reach, the class comes from the failures that must be
    /// resolved to make a quorum possible. For example, if two of three nodes have stepped down and the third
    /// is down, a majority call's class is `SteppedDown`, because the third node alone would not be enough.
    ///
    /// Nodes that had not answered when the call failed are assumed to succeed. For example, if one of three
    /// nodes is down and another answers `NOT_FOUND`, the error is transient, although no retry can succeed
    /// if the third node answers `NOT_FOUND` too.
    ///
    /// For quorum functions and rules with a custom [`Reason`], the required number of replies is unknown, so
    /// the most severe failure determines the class: permanent, then stepped down, then transient.
    pub fn class(&self) -> ErrorClass {
        let Details { kind, needed, replies, nodes, reason, .. } = &*self.details;

        let mut unanswered = 0;
        let mut transient = 0;
        let mut stepped_down = 0;
        let mut permanent = 0;
        for error in nodes {
            match error.class() {
                _ if matches!(error.kind(), NodeErrorKind::Cancelled) => unanswered += 1,
                _ if error.is_left_out() => {}
                ErrorClass::Transient => transient += 1,
                ErrorClass::SteppedDown => stepped_down += 1,
                ErrorClass::Permanent => permanent += 1,
            }
        }

        let possible = replies + unanswered + transient;
        let rule_class = reason.as_ref().and_then(Reason::class);
        match (kind, rule_class) {
            (QuorumErrorKind::Cancelled, _) => ErrorClass::Permanent,
            (QuorumErrorKind::DeadlineExceeded, _) => ErrorClass::Transient,
            (_, Some(class)) => class,
            _ if *needed == 0 && permanent > 0 => ErrorClass::Permanent,
            _ if *needed == 0 && stepped_down > 0 => ErrorClass::SteppedDown,
            _ if transient > 0 && possible >= *needed => ErrorClass::Transient,
            _ if stepped_down > 0 && possible + stepped_down >= *needed => ErrorClass::SteppedDown,
            _ => ErrorClass::Permanent,
        }
    }

    /// Whether retrying the same call unchanged may succeed later.
    pub fn is_transient(&self) -> bool {
        self.class() == ErrorClass::Transient
    }

    /// Whether the request may have taken effect on any node even though the call failed. This is true if a
    /// node [replied](Self::replies) or its error [is ambiguous](NodeError::is_ambiguous). Otherwise, it is
    /// always safe to retry.
    ///
    /// ```
    /// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
    /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
    /// match nodes.write(7).majority().await {
    ///     Ok(()) => println!("a majority has the value"),
    ///     Err(error) if error.is_ambiguous() => println!("some nodes may have the value"),
    ///     Err(_) => println!("no node has the value"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn is_ambiguous(&self) -> bool {
        self.details.replies > 0 || self.details.nodes.iter().any(NodeError::is_ambiguous)
    }

    /// Whether the call was never sent because the nodes are [overloaded](NodeErrorKind::Overloaded).
    pub fn is_overloaded(&self) -> bool {
        !self.is_ambiguous()
            && self.nodes().iter().any(|error| matches!(error.kind(), NodeErrorKind::Overloaded))
    }
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { kind, method, needed, replies, size, nodes, reason } = &*self.details;
        if self.is_overloaded() {
            return write!(f, "{method}: {}", NodeErrorKind::Overloaded);
        }

        let has_exceeded = |limit| nodes.iter().any(|error| error.fault().exceeded_limit() == Some(limit));
        let what = match kind {
            QuorumErrorKind::DeadlineExceeded
                if has_exceeded(TimeLimit::Attempt) && !has_exceeded(TimeLimit::Call) =>
            {
                "attempts timed out before the quorum was reached"
            }
            QuorumErrorKind::Incomplete => "quorum out of reach",
            QuorumErrorKind::DeadlineExceeded => "deadline passed before the quorum was reached",
            QuorumErrorKind::Cancelled => "cancelled before the quorum was reached",
            QuorumErrorKind::SendFailure => "not sent to enough nodes",
        };

        write!(f, "{method}: {what}: {replies} of {size} nodes had succeeded")?;
        if *needed > 0 {
            write!(f, ", {needed} needed")?;
        }
        // For a threshold rule, the counts above already explain the failure.
        if let Some(reason) = reason.as_ref().filter(|_| *needed == 0) {
            let has_timed_out = *kind == QuorumErrorKind::DeadlineExceeded;
            write!(f, "; {}", ReasonForCall { reason, replies: *replies, node_count: *size, has_timed_out })?;
        }

        let separator = if f.alternate() { "\n  " } else { "; " };
        print_nodes(f, separator, nodes)
    }
}

/// Prints each node's error. If there are many bystanders, prints only their count, after the failures.
fn print_nodes(f: &mut fmt::Formatter<'_>, separator: &str, nodes: &[NodeError]) -> fmt::Result {
    let is_bystander =
        |error: &NodeError| !error.fault().earlier && (error.fault().is_abandoned() || error.is_left_out());
    let counts_bystanders = nodes.iter().filter(|error| is_bystander(error)).count() > MAX_LISTED_BYSTANDERS;

    let mut counts: Vec<(String, usize)> = Vec::new();
    for error in nodes {
        if counts_bystanders && is_bystander(error) {
            let what = error.fault().description().to_string();
            match counts.iter_mut().find(|(known, _)| *known == what) {
                Some((_, count)) => *count += 1,
                None => counts.push((what, 1)),
            }
        } else {
            write!(f, "{separator}{error:#}")?;
        }
    }

    counts.iter().try_for_each(|(what, count)| {
        write!(f, "{separator}{count} {}: {what}", if *count == 1 { "node" } else { "nodes" })
    })
}

/// Prints the same as `{:#}`, for `unwrap` and for errors returned from `main`.
impl fmt::Debug for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

impl Error for QuorumError {}

impl From<QuorumError> for Status {
    /// Lets a handler propagate a quorum call's error with `?`. The first matching rule determines the status
    /// code:
    ///
    /// 1. A call rejected due to overload maps to `RESOURCE_EXHAUSTED`.
    /// 2. A timeout maps to `DEADLINE_EXCEEDED`, and a cancellation to `CANCELLED`.
    /// 3. If some nodes failed with a status, and all those statuses have the same code, that code is used,
    ///    unless it would make a [transient](QuorumError::is_transient) error look permanent.
    /// 4. If the caller excluded all nodes that did not succeed, the code is `CANCELLED`. Otherwise, it is
    ///    `UNAVAILABLE`.
    ///
    /// The handler may already have done part of its work, so its caller always sees an
    /// [ambiguous](NodeError::is_ambiguous) error. A handler that only forwards the request should use
    /// [`QuorumError::into_forwarded_summary`] instead.
    fn from(error: QuorumError) -> Self {
        ambiguity::mark_ambiguous(error.summary())
    }
}

impl QuorumError {
    /// Returns a status with a matching code and this error's message. It does not record ambiguity.
    pub(super) fn summary(&self) -> Status {
        let mut codes = self.nodes().iter().filter_map(NodeError::code);
        // For example, one node answers `NOT_FOUND` while the node that has the value is down.
        let hides_outage = self.is_transient()
            && self
                .nodes()
                .iter()
                .any(|node| node.status().is_some() && node.class() != ErrorClass::Transient);

        let code = match (self.kind(), codes.next()) {
            _ if self.is_overloaded() => Code::ResourceExhausted,
            (QuorumErrorKind::DeadlineExceeded, _) => Code::DeadlineExceeded,
            (QuorumErrorKind::Cancelled, _) => Code::Cancelled,
            (_, Some(first)) if !hides_outage && codes.all(|code| code == first) => first,
            (_, None) if !self.nodes().is_empty() && self.nodes().iter().all(NodeError::is_left_out) => {
                Code::Cancelled
            }
            _ => Code::Unavailable,
        };
        Status::new(code, self.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Fault;
    use crate::error::NodeErrorKind::{ConnectionLost, DeadlineExceeded, Overloaded, QueueFull, Unavailable};
    use crate::id::NodeId;

    fn incomplete(counts: (usize, usize, usize), failures: &[(u32, NodeErrorKind)]) -> QuorumError {
        let nodes = failures.iter().map(|(id, kind)| {
            Fault::sent(kind.clone(), None).at(NodeId::new(*id).unwrap(), format!("host{id}:1").into())
        });
        QuorumError::new(QuorumErrorKind::Incomplete, "p.S.M", counts, nodes.collect())
    }

    #[test]
    fn overload_converts_to_resource_exhausted() {
        let error = incomplete((2, 0, 2), &[(1, Overloaded), (2, Overloaded)]);
        assert_eq!(Status::from(error).code(), Code::ResourceExhausted);
    }

    #[test]
    fn display_lists_nodes_in_id_order() {
        let error = incomplete((2, 1, 3), &[(3, DeadlineExceeded), (1, ConnectionLost)]);

        assert_eq!(
            error.to_string(),
            "p.S.M: quorum out of reach: 1 of 3 nodes had succeeded, 2 needed; node 1 (host1:1): the connection \
             broke after the request was sent, so it may have taken effect; node 3 (host3:1): no reply before \
             the deadline"
        );
        assert_eq!(
            format!("{error:#}"),
            "p.S.M: quorum out of reach: 1 of 3 nodes had succeeded, 2 needed\n  node 1 (host1:1): the connection \
             broke after the request was sent, so it may have taken effect\n  node 3 (host3:1): no reply before \
             the deadline"
        );
        assert!(error.is_transient());
        assert!(error.is_ambiguous());
    }

    #[test]
    fn error_is_ambiguous_if_any_node_replied() {
        let failed = |replies| incomplete((2, replies, 2), &[(1, Unavailable)]);
        assert_eq!([0, 1].map(|replies| failed(replies).is_ambiguous()), [false, true]);
    }

    #[test]
    fn class_is_stepped_down_if_quorum_needs_stepped_down_nodes() {
        let not_leader = || NodeErrorKind::Status(Status::failed_precondition("not the leader"));
        let failures = [(1, not_leader()), (2, not_leader()), (3, QueueFull)];
        let class = |needed| incomplete((needed, 0, 3), &failures).class();

        assert_eq!(class(1), ErrorClass::Transient);
        assert_eq!(class(2), ErrorClass::SteppedDown);
        assert_eq!(class(4), ErrorClass::Permanent);
    }

    #[test]
    fn transient_error_converts_to_a_transient_code() {
        let code = |status: Status, other| {
            let failures = [(1, NodeErrorKind::Status(status)), (2, other)];
            Status::from(incomplete((2, 1, 3), &failures)).code()
        };

        assert_eq!(code(Status::not_found("key"), Unavailable), Code::Unavailable);
        assert_eq!(code(Status::failed_precondition("not the leader"), Unavailable), Code::Unavailable);
        assert_eq!(code(Status::resource_exhausted("busy"), Unavailable), Code::ResourceExhausted);
        assert_eq!(
            code(Status::not_found("key"), NodeErrorKind::Status(Status::not_found("key"))),
            Code::NotFound
        );
    }

    #[test]
    fn error_is_not_transient_if_permanent_failures_prevent_quorum() {
        let denied = || NodeErrorKind::Status(Status::permission_denied("no"));
        let error = incomplete((2, 0, 3), &[(1, denied()), (2, denied()), (3, ConnectionLost)]);

        assert!(!error.is_transient());
        assert_eq!(Status::from(error).code(), Code::PermissionDenied);
    }
}
