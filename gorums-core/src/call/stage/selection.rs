//! Which nodes of a staged call have to be asked by now. Pure: no clock, no I/O.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::error::NodeError;
use crate::id::NodeId;

/// Indices of the nodes of a call.
pub(in crate::call) type Order = SmallVec<[usize; 8]>;

/// [`QuorumRule::would_decide`](crate::quorum::QuorumRule::would_decide) of the rule of a call.
pub(crate) type WouldDecide<'a> = &'a dyn Fn(&[NodeId], &dyn Fn(NodeId) -> bool) -> Option<bool>;

/// A stand-in for callers without a rule. It answers "unknown" for every set of nodes.
pub(in crate::call) const NO_RULE: WouldDecide<'static> = &|_, _| None;

pub(in crate::call) struct Selection {
    /// The nodes that were asked, and then those to ask next.
    order: Order,
    /// The order in which the nodes are preferred.
    preferred: Order,
    asked: usize,
    /// How many nodes the call should have asked by now, not counting nodes that have failed.
    width: usize,
    /// The size of the first stage that the user has set, or 0. It is the lower bound when a quorum is selected.
    min_width: usize,
    /// How many nodes of the call are missing from `order` because there is no request for them. They fail at once.
    skipped: usize,
    /// Whether the rule only counts replies, so that any node can replace a failed one.
    pub(super) is_counted: bool,
}

impl Selection {
    pub(super) fn new(order: Order, size: usize, width: usize, min_width: usize) -> Self {
        Self {
            skipped: size - order.len(),
            preferred: order.clone(),
            order,
            asked: 0,
            width,
            min_width,
            is_counted: false,
        }
    }

    /// Selects the most preferred nodes that complete a quorum, without any that the quorum does not need. Changes nothing
    /// if the rule names no quorum among the nodes that are left.
    pub(in crate::call) fn select_minimal_quorum(
        &mut self,
        ids: &[NodeId],
        failed: &[NodeError],
        rule: WouldDecide<'_>,
    ) {
        if self.is_counted || self.unasked() == 0 {
            return;
        }
        let mut quorum: BTreeSet<_> = self.order.iter().map(|target| ids[*target]).collect();
        for error in failed {
            quorum.remove(&error.node());
        }
        let decides = |quorum: &BTreeSet<NodeId>| rule(ids, &|node| quorum.contains(&node)) == Some(true);
        if !decides(&quorum) {
            return;
        }
        self.order.truncate(self.asked);
        let mut rest: Order =
            self.preferred.iter().copied().filter(|target| !self.order.contains(target)).collect();
        for node in rest.iter().rev().map(|target| ids[*target]) {
            if quorum.remove(&node) && !decides(&quorum) {
                quorum.insert(node);
            }
        }
        rest.sort_by_key(|target| !quorum.contains(&ids[*target]));
        self.order.extend(rest);
        self.width = quorum.len().max(self.min_width);
    }

    /// The nodes of the first stage, and the others.
    pub(in crate::call) fn stages(&self) -> (&[usize], &[usize]) {
        self.order.split_at(self.width.min(self.order.len()))
    }

    pub(in crate::call) fn unasked(&self) -> usize {
        self.order.len() - self.asked
    }

    /// Lets the call ask up to `nodes` more nodes.
    pub(in crate::call) fn widen(&mut self, nodes: usize) {
        self.width = self.width.saturating_add(nodes).min(self.order.len());
    }

    /// Takes the nodes to ask now, given the numbers of successes and failures so far.
    pub(in crate::call) fn take_due(&mut self, (successes, failures): (usize, usize)) -> &[usize] {
        let due = if successes >= self.width {
            // All selected nodes have succeeded and the rule is still undecided, so ask all remaining nodes.
            self.order.len()
        } else {
            self.width + failures.saturating_sub(self.skipped)
        };
        let from = self.asked;
        self.asked = due.clamp(from, self.order.len());
        &self.order[from..self.asked]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Fault, NodeErrorKind};

    /// Sets of nodes are bit masks, and a lower bit is preferred. So the best quorum is the least number.
    #[test]
    fn selects_the_quorum_that_brute_force_finds_also_after_failures() {
        for seed in 0..2_000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let size = rng.usize(1..=8);
            let ids: Vec<_> = (1..=size as u32).filter_map(NodeId::new).collect();
            let quorums: Vec<u32> = (0..rng.usize(1..12)).map(|_| rng.u32(1..1 << size)).collect();
            let is_quorum = |set: u32| quorums.iter().any(|quorum| quorum & !set == 0);
            let rule: WouldDecide<'_> =
                &|ids, has| Some(is_quorum((0..size).map(|bit| u32::from(has(ids[bit])) << bit).sum()));
            let mut selection = Selection::new((0..size).collect(), size, size, 0);
            let (mut asked, mut alive, mut failed) = (0, 0, Vec::new());
            while let Some(best) = (0..1 << size).find(|more| more & asked == 0 && is_quorum(alive | more)) {
                selection.select_minimal_quorum(&ids, &failed, rule);
                let due: u32 = selection.take_due((0, failed.len())).iter().map(|bit| 1 << bit).sum();
                assert_eq!(due, best, "seed {seed}");
                (asked, alive) = (asked | due, alive | due);
                let bit =
                    rng.choice((0..size).filter(|bit| alive >> bit & 1 == 1).collect::<Vec<_>>()).unwrap();
                alive ^= 1 << bit;
                failed.push(Fault::unsent(NodeErrorKind::Unavailable, None).at(ids[bit], "".into()));
            }
        }
    }
}
