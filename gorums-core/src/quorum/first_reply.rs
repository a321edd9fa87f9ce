//! The rule behind `majority()` and the other counting terminals.

use smallvec::SmallVec;

use crate::error::NodeError;
use crate::id::NodeId;
use crate::quorum::rule::{QuorumRule, Reason, Verdict};
use crate::quorum::tally::{Outcome, Quorum, Tally};

/// The rule behind `majority()` and the other counting terminals. It waits for enough successful replies, and
/// its output is the first of them.
#[derive(Clone, Debug)]
pub struct FirstReply<Resp> {
    quorum: Quorum,
    tally: Tally,
    /// The nodes that have not replied.
    left: SmallVec<[NodeId; 4]>,
    /// Nodes that have succeeded or failed before. They count, but their replies are gone.
    before: Vec<(NodeId, bool)>,
    first: Option<Resp>,
}

impl<Resp> FirstReply<Resp> {
    pub(crate) fn new(quorum: Quorum, before: Vec<(NodeId, bool)>) -> Self {
        Self { quorum, tally: Tally::new(quorum, 0), left: SmallVec::new(), before, first: None }
    }

    /// Whether the reply of a node counts. Each node counts once.
    #[inline]
    fn takes(&mut self, node: NodeId) -> bool {
        let place = self.left.iter().position(|left| *left == node);
        place.map(|place| self.left.swap_remove(place)).is_some()
    }

    fn verdict(&self) -> Verdict {
        match self.tally.outcome() {
            Outcome::Reached if self.first.is_some() => Verdict::Decided,
            Outcome::Reached | Outcome::Pending => Verdict::Undecided,
            Outcome::Impossible => Verdict::Impossible(Reason::TooFewLeft),
        }
    }
}

impl<Resp> QuorumRule<Resp> for FirstReply<Resp> {
    type Output = Resp;

    #[inline(always)]
    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        self.tally = Tally::new(self.quorum, nodes.len());
        self.left = SmallVec::from_slice(nodes);
        for index in 0..self.before.len() {
            let (node, succeeded) = self.before[index];
            if self.takes(node) {
                self.tally.count(succeeded);
            }
        }
        self.verdict()
    }

    #[inline]
    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        if self.takes(node) {
            self.tally.count(reply.is_ok());
            if let Ok(reply) = reply {
                self.first.get_or_insert(reply);
            }
        }
        self.verdict()
    }

    #[inline]
    fn output(self) -> Option<Resp> {
        self.first.filter(|_| self.tally.outcome() == Outcome::Reached)
    }

    fn counts(&self) -> Option<Quorum> {
        Some(self.quorum)
    }
}
