//! Decides which clocks agree. This module does no I/O.

use std::collections::BTreeMap;

/// Two clocks agree if they differ by at most this much. NTP keeps clocks far closer.
pub(super) const TOLERANCE_MS: u64 = 1_000;

/// The voters' clock readings for the same instant, in milliseconds.
#[derive(Debug)]
pub(super) struct Readings {
    own: i64,
    others: BTreeMap<u32, i64>,
    /// The number of voters, including this node.
    voters: usize,
    /// The number of voters that responded, but run an old release that does not report its time.
    old_voters: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A majority agrees with this node.
    Own,
    /// These nodes form a majority and agree on `origin`. This node's clock is `off_ms` ahead of theirs.
    Others { nodes: Vec<u32>, origin: i64, off_ms: i64 },
    /// No majority agrees.
    Split { earliest: i64 },
}

impl Readings {
    pub(super) fn new(own: i64, other_voters: usize) -> Self {
        Self { own, others: BTreeMap::new(), voters: other_voters + 1, old_voters: 0 }
    }

    pub(super) fn add(&mut self, node: u32, reading: i64) {
        self.others.insert(node, reading);
    }

    /// Records a voter whose release does not report its time.
    pub(super) fn leave_out_old_node(&mut self) {
        self.old_voters += 1;
    }

    pub(super) fn own(&self) -> i64 {
        self.own
    }

    pub(super) fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    pub(super) fn is_own_shared(&self) -> bool {
        self.is_majority(1 + self.agreeing(self.own).len())
    }

    /// Returns the verdict, or `None` if a majority of the voters has not responded.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        if self.is_own_shared() {
            return Some(Verdict::Own);
        }

        let mut candidates = self.others.values().map(|origin| (*origin, self.agreeing(*origin)));
        if let Some((origin, nodes)) = candidates.find(|(_, nodes)| self.is_majority(nodes.len())) {
            return Some(Verdict::Others { nodes, origin, off_ms: self.own.saturating_sub(origin) });
        }

        let earliest = self.others.values().copied().fold(self.own, i64::min);
        // Include the nodes that run an old release, so that any quorum that can elect a leader is also
        // enough for that leader to serve.
        let answered = 1 + self.others.len() + self.old_voters;
        (2 * answered > self.voters).then_some(Verdict::Split { earliest })
    }

    /// Returns the other nodes whose clocks are within the tolerance of `reading`.
    fn agreeing(&self, reading: i64) -> Vec<u32> {
        let near = self.others.iter().filter(|(_, other)| other.abs_diff(reading) <= TOLERANCE_MS);
        near.map(|(node, _)| *node).collect()
    }

    /// Returns whether `count` clocks are a majority, not counting voters that run an old release.
    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.voters - self.old_voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_follows_majority_of_clocks() {
        let others =
            |nodes: &[u32], off_ms| Some(Verdict::Others { nodes: nodes.to_vec(), origin: 0, off_ms });
        for (own, other_clocks, other_voters, old_voters, expected) in [
            (5_000, &[][..], 0, 0, Some(Verdict::Own)),
            (1_000, &[0], 2, 0, Some(Verdict::Own)),
            (0, &[0, 9_000], 2, 0, Some(Verdict::Own)),
            (-9_000, &[0, 900], 2, 0, others(&[2, 3], -9_000)),
            (9_000, &[9_000, 0, 0, 0], 4, 0, others(&[3, 4, 5], 9_000)),
            (9_000, &[0], 2, 0, Some(Verdict::Split { earliest: 0 })),
            (9_000, &[], 2, 0, None),
            (9_000, &[], 2, 1, Some(Verdict::Split { earliest: 9_000 })),
            (9_000, &[], 2, 2, Some(Verdict::Own)),
        ] {
            let mut readings = Readings::new(own, other_voters);
            for (node, reading) in (2..).zip(other_clocks) {
                readings.add(node, *reading);
            }
            for _ in 0..old_voters {
                readings.leave_out_old_node();
            }

            assert_eq!(readings.verdict(), expected, "{readings:?}");
        }
    }

    #[test]
    fn any_majority_yields_a_verdict_even_with_nodes_on_old_release() {
        for voters in 1..=7 {
            for (old, new) in (0..voters).flat_map(|old| (0..voters - old).map(move |new| (old, new))) {
                for spread_ms in [0, 5_000] {
                    let mut readings = Readings::new(0, voters as usize - 1);
                    for node in 1..=new {
                        readings.add(node, spread_ms * i64::from(node));
                    }
                    for _ in 0..old {
                        readings.leave_out_old_node();
                    }

                    let is_quorum = 2 * (1 + old + new) > voters;
                    assert_eq!(
                        readings.verdict().is_some(),
                        is_quorum,
                        "{old} old of {voters}: {readings:?}"
                    );
                }
            }
        }
    }
}
