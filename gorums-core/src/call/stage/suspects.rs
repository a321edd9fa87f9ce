//! Decides which of a staged call's errors count towards their nodes'
//! [streaks](crate::link::endpoint::error_streak).
//!
//! An error may be the request's fault, so it is held back until another node's answer shows that it is not, or
//! until the call ends.

use smallvec::SmallVec;

use crate::error::NodeErrorKind;

/// Counts an error against the node at an index.
pub(super) type CountError<'a> = &'a dyn Fn(usize);

/// The nodes that have failed one call, and whose errors have not been counted.
#[derive(Default)]
pub(super) struct Suspects {
    failures: SmallVec<[(usize, Failure); 2]>,
    has_reply: bool,
    /// Whether a node has returned an error that a healthy node could return, such as `NOT_FOUND`.
    has_healthy_answer: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Failure {
    /// The error's code indicates a fault of the node.
    Fault,
    /// The node has rejected the request with another code, which counts only if another node replies.
    Rejection,
    /// The node could not be reached. This never counts, because the node's state already lowers its rank.
    Unreachable,
}

impl Suspects {
    /// Records a node's reply or `error`, and counts the errors that it confirms. `is_failure` says whether this
    /// kind of call can hold the error against the node.
    pub(super) fn record_answer(
        &mut self,
        node: usize,
        error: Option<&NodeErrorKind>,
        is_failure: bool,
        count_error: CountError<'_>,
    ) {
        // Only the node's latest attempt counts.
        self.failures.retain(|(suspect, _)| *suspect != node);

        match error {
            None => self.has_reply = true,
            Some(kind) if kind.blames_node() => {
                self.failures.extend(is_failure.then_some((node, Failure::Fault)));
            }
            Some(NodeErrorKind::Status(_) | NodeErrorKind::Function(_)) => {
                self.has_healthy_answer = true;
                self.failures.extend(is_failure.then_some((node, Failure::Rejection)));
            }
            Some(NodeErrorKind::Unavailable | NodeErrorKind::ConnectionLost) => {
                self.failures.push((node, Failure::Unreachable));
            }
            Some(_) => {}
        }

        self.failures.retain(|(suspect, failure)| {
            let is_confirmed = match failure {
                Failure::Fault => self.has_reply || self.has_healthy_answer,
                Failure::Rejection => self.has_reply,
                Failure::Unreachable => false,
            };
            if is_confirmed {
                count_error(*suspect);
            }
            !is_confirmed
        });
    }

    /// Returns whether several of the call's nodes have reported a fault, while others have not answered.
    pub(super) fn has_shared_fault_and_silent_node(&self, node_count: usize) -> bool {
        self.faulty_nodes().count() > 1 && self.failures.len() < node_count
    }

    /// Counts the faults that no other node has confirmed.
    pub(super) fn count_faults(&self, count_error: CountError<'_>) {
        self.faulty_nodes().for_each(count_error);
    }

    fn faulty_nodes(&self) -> impl Iterator<Item = usize> {
        self.failures.iter().filter(|(_, failure)| *failure == Failure::Fault).map(|(node, _)| *node)
    }
}
