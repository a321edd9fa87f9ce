//! The rule for a call that spans several replica sets.

use std::collections::BTreeSet;

use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::id::NodeId;
use crate::quorum::rule::{QuorumRule, Reason, Verdict};

/// The rule returned by [`per_set`].
#[derive(Clone, Debug)]
pub struct PerSet<R> {
    sets: Vec<Set<R>>,
}

#[derive(Clone, Debug)]
struct Set<R> {
    members: Vec<NodeId>,
    outstanding: BTreeSet<NodeId>,
    rule: R,
    verdict: Verdict,
}

/// Runs a rule for each set of nodes, and waits until each has decided or failed. Sets may overlap.
///
/// The output contains one result per set, in order. **Check each of them:** the call succeeds even if all
/// sets fail. A node that is in a set but not in the call counts as failed, so that it does not shrink the
/// quorum.
///
/// # Memory
///
/// Each reply is cloned into every set that contains its node. In a batch read with one set per key, each
/// set thus holds whole replies, and memory grows with the square of the number of keys. Make such replies
/// cheap to clone: fetch them with [`each`](crate::ConfigurationExt::each), and wrap them in an
/// [`Arc`](std::sync::Arc).
pub fn per_set<N: IntoIterator<Item = NodeId>, R>(sets: impl IntoIterator<Item = (N, R)>) -> PerSet<R> {
    let set = |(nodes, rule): (N, R)| {
        let outstanding = BTreeSet::from_iter(nodes);
        Set { members: outstanding.iter().copied().collect(), outstanding, rule, verdict: Verdict::Undecided }
    };
    PerSet { sets: sets.into_iter().map(set).collect() }
}

impl<R> PerSet<R> {
    fn verdict(&self) -> Verdict {
        let waits = |set: &Set<R>| set.verdict == Verdict::Undecided && !set.outstanding.is_empty();
        if self.sets.iter().any(waits) { Verdict::Undecided } else { Verdict::Decided }
    }
}

impl<Resp: Clone, R: QuorumRule<Resp>> QuorumRule<Resp> for PerSet<R> {
    type Output = Vec<Result<R::Output, Reason>>;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        let mut absent = BTreeSet::new();
        for set in &mut self.sets {
            set.verdict = set.rule.begin(&set.members);
            absent.extend(set.members.iter().copied().filter(|node| !nodes.contains(node)));
        }

        // A node that is not in the call counts as failed, so that it does not shrink its set's quorum.
        for node in absent {
            self.reply(
                node,
                Err(Fault::unsent(NodeErrorKind::Skipped, None).at(node, "not in the call".into())),
            );
        }

        self.verdict()
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        for set in &mut self.sets {
            if set.outstanding.remove(&node) {
                set.verdict = set.rule.reply(node, reply.clone());
            }
        }
        self.verdict()
    }

    fn output(self) -> Option<Self::Output> {
        let result = |set: Set<R>| match set.verdict {
            Verdict::Impossible(reason) => Err(reason),
            _ => set.rule.output().ok_or(Reason::TooFewLeft),
        };
        (self.verdict() == Verdict::Decided).then(|| self.sets.into_iter().map(result).collect())
    }

    fn would_decide(&self, _: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        let mut open = self.sets.iter().filter(|set| set.verdict == Verdict::Undecided);
        open.try_fold(true, |all, set| Some(all & set.rule.would_decide(&set.members, has)?))
    }
}
