//! Decides which of a call's errors count towards their nodes' [streaks](crate::link::endpoint::error_streak).
//!
//! An error may be the request's fault, so it is held back until another node's answer shows that it is not.

use smallvec::SmallVec;

use crate::error::NodeErrorKind;

/// Counts an error against the node at an index.
pub(super) type CountError<'a> = &'a dyn Fn(usize);

/// The nodes of one call whose errors may still count.
#[derive(Default)]
pub(super) struct Suspects {
    nodes: SmallVec<[Suspect; 2]>,
    has_reply: bool,
    /// Whether a node has answered as a healthy node would, for example with `NOT_FOUND`.
    has_healthy_answer: bool,
}

struct Suspect {
    node: usize,
    /// Whether the error's code indicates a fault of the node. Other codes count only after a reply.
    is_faulty: bool,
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
        self.nodes.retain(|suspect| suspect.node != node);

        match error {
            None => self.has_reply = true,
            Some(kind) if is_failure => self.nodes.push(Suspect { node, is_faulty: kind.blames_node() }),
            Some(NodeErrorKind::Status(_) | NodeErrorKind::Function(_)) => self.has_healthy_answer = true,
            Some(_) => {}
        }

        self.nodes.retain(|suspect| {
            let is_confirmed = self.has_reply || self.has_healthy_answer && suspect.is_faulty;
            if is_confirmed {
                count_error(suspect.node);
            }
            !is_confirmed
        });
    }

    /// Returns the nodes whose errors indicate a fault, but have not been confirmed.
    pub(super) fn faulty(&self) -> impl Iterator<Item = usize> {
        self.nodes.iter().filter(|suspect| suspect.is_faulty).map(|suspect| suspect.node)
    }
}
