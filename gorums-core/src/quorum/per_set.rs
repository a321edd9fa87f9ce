//! The rule for a call that spans several replica sets.

use std::collections::BTreeSet;

use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::id::{AsNodeId, NodeId};
use crate::quorum::absent::is_absent;
use crate::quorum::rule::{QuorumRule, Reason, Verdict};
use crate::quorum::table::NodeTable;

/// The rule returned by [`per_set`].
#[derive(Clone, Debug)]
pub struct PerSet<R> {
    partial: PartialPerSet<R>,
    verdict: Verdict,
}

/// Runs a rule for each set of nodes, and returns their outputs in order. Sets may overlap. As in
/// [`select`](crate::ConfigurationExt::select), an id is a [`NodeId`] or a plain number.
///
/// ```
/// # trait Register { fn write(&self, _: u64) -> gorums::QuorumCall<u64, ()>; }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::QuorumError> {
/// use gorums::quorum::{majority, per_set};
///
/// nodes.write(7).decide(per_set([([1, 2, 3], majority()), ([3, 4, 5], majority())])).await?;
/// # Ok(()) }
/// ```
///
/// The call fails as soon as one set does, with that set's reason. To get the results of the other sets
/// instead, use [`partial`](PerSet::partial). A node that is in a set but not in the call counts as failed,
/// so that it does not shrink the quorum. A set that contains the invalid id 0 fails immediately.
///
/// # Memory
///
/// Each reply is cloned into every set that contains its node. In a batch read with one set per key, each
/// set thus holds whole replies, and memory grows with the square of the number of keys. Make such replies
/// cheap to clone: fetch them with [`each`](crate::ConfigurationExt::each), and wrap them in an
/// [`Arc`](std::sync::Arc).
pub fn per_set<N, R>(sets: impl IntoIterator<Item = (N, R)>) -> PerSet<R>
where
    N: IntoIterator<Item: AsNodeId>,
{
    let sets: Vec<_> = sets.into_iter().map(|(ids, rule)| Set::new(ids, rule)).collect();

    let mut awaited = Vec::new();
    for (index, set) in sets.iter().enumerate() {
        awaited.extend(set.members.iter().map(|node| (*node, Some(index))));
    }
    awaited.sort_unstable();

    PerSet { partial: PartialPerSet { sets, awaited }, verdict: Verdict::Undecided }
}

impl<R> PerSet<R> {
    /// Waits until every set has decided or failed, and returns one `Result` per set, in order. The call then
    /// succeeds even if every set fails.
    pub fn partial(self) -> PartialPerSet<R> {
        self.partial
    }

    /// Fails once a set has failed, given the verdict of the partial rule.
    fn judge(&mut self, partial: Verdict) -> Verdict {
        if self.verdict == Verdict::Undecided {
            self.verdict =
                self.partial.sets.iter().find_map(Set::failure).map_or(partial, Verdict::Impossible);
        }
        self.verdict.clone()
    }
}

impl<Resp: Clone, R: QuorumRule<Resp>> QuorumRule<Resp> for PerSet<R> {
    type Output = Vec<R::Output>;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        let partial = self.partial.begin(nodes);
        self.judge(partial)
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        let partial = self.partial.reply(node, reply);
        self.judge(partial)
    }

    fn output(self) -> Option<Self::Output> {
        self.partial.output()?.into_iter().map(Result::ok).collect()
    }

    fn would_decide(&self, nodes: &[NodeId], has: &dyn Fn(NodeId) -> bool) -> Option<bool> {
        match self.verdict {
            Verdict::Impossible(_) => Some(false),
            Verdict::Undecided | Verdict::Decided => self.partial.would_decide(nodes, has),
        }
    }

    fn awaits_preferred(&self) -> Option<bool> {
        self.partial.awaits_preferred()
    }
}

/// The rule returned by [`PerSet::partial`].
#[derive(Clone, Debug)]
pub struct PartialPerSet<R> {
    sets: Vec<Set<R>>,
    /// Each member of each set, sorted. The set's index is taken when the node has answered.
    awaited: Vec<(NodeId, Option<usize>)>,
}

impl<R> PartialPerSet<R> {
    fn verdict(&self) -> Verdict {
        let waits = |set: &Set<R>| set.verdict == Verdict::Undecided && set.outstanding > 0;
        if self.sets.iter().any(waits) { Verdict::Undecided } else { Verdict::Decided }
    }
}

impl<Resp: Clone, R: QuorumRule<Resp>> QuorumRule<Resp> for PartialPerSet<R> {
    type Output = Vec<Result<R::Output, Reason>>;

    fn begin(&mut self, nodes: &[NodeId]) -> Verdict {
        let in_call = NodeTable::new(nodes, |_| ());
        let mut missing = BTreeSet::new();
        for set in self.sets.iter_mut().filter(|set| set.is_valid) {
            set.verdict = set.rule.begin(&set.members);
            missing.extend(set.members.iter().copied().filter(|node| in_call.get(*node).is_none()));
        }

        // A node that is not in the call counts as failed, so that it does not shrink its set's quorum.
        for node in missing {
            self.reply(node, Err(not_in_call(node)));
        }

        self.verdict()
    }

    fn reply(&mut self, node: NodeId, reply: Result<Resp, NodeError>) -> Verdict {
        // The user has listed each set's members, so not even `all()` may leave out an absent one.
        let reply = reply.map_err(|error| if is_absent(&error) { not_in_call(node) } else { error });

        let first = self.awaited.partition_point(|(member, _)| *member < node);
        let of_node = self.awaited[first..].iter_mut().take_while(|(member, _)| *member == node);
        for index in of_node.filter_map(|(_, index)| index.take()) {
            let set = &mut self.sets[index];
            set.outstanding -= 1;
            set.verdict = set.rule.reply(node, reply.clone());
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

    fn awaits_preferred(&self) -> Option<bool> {
        let decided = self.sets.iter().filter(|set| set.verdict == Verdict::Decided);
        decided.filter_map(|set| set.rule.awaits_preferred()).max()
    }
}

fn not_in_call(node: NodeId) -> NodeError {
    Fault::unsent(NodeErrorKind::Skipped, None).at(node, "not in the call".into())
}

#[derive(Clone, Debug)]
struct Set<R> {
    /// Whether all of the ids were valid. If not, the set has no members, and its rule never runs.
    is_valid: bool,
    members: Vec<NodeId>,
    /// The number of members that have not answered.
    outstanding: usize,
    rule: R,
    verdict: Verdict,
}

impl<R> Set<R> {
    fn new(ids: impl IntoIterator<Item: AsNodeId>, rule: R) -> Self {
        let members: Option<Vec<_>> = ids.into_iter().map(|id| NodeId::new(id.number())).collect();
        let Some(mut members) = members else {
            let verdict = Verdict::Impossible(Reason::Other("a set contains the invalid node id 0".into()));
            return Self { is_valid: false, members: Vec::new(), outstanding: 0, rule, verdict };
        };

        members.sort_unstable();
        members.dedup();
        Self { is_valid: true, outstanding: members.len(), members, rule, verdict: Verdict::Undecided }
    }

    /// Returns why the set's rule can no longer decide, or `None` if it has decided or still may.
    fn failure(&self) -> Option<Reason> {
        match &self.verdict {
            Verdict::Impossible(reason) => Some(reason.clone()),
            Verdict::Undecided if self.outstanding == 0 => Some(Reason::TooFewLeft),
            Verdict::Undecided | Verdict::Decided => None,
        }
    }
}
