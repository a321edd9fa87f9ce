//! The rules that decide calls to multiple nodes.

use std::sync::Arc;
use std::time::Duration;

use gorums::quorum::{Grid, QuorumSystem, Weighted, Zones};
use gorums::{NodeId, Quorum};

use super::{Feature, Swarm};
use crate::draw::{chance, millis, number};

#[derive(Clone, Copy, Debug)]
pub struct Terminal {
    pub rule: Rule,
    pub grace: Option<Duration>,
    pub reads_stragglers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    First,
    Majority,
    All,
    Threshold(usize),
    Newest,
    /// A quorum function that waits for the given number of replies.
    Function(usize),
    Matching(usize),
    Agreement,
    Gather(System),
    /// Requires both a majority and the given number of replies.
    Both(usize),
    /// Requires either all nodes or the given number of replies.
    Either(usize),
    /// Applies one rule to node 1 and another to the remaining nodes.
    PerSet,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum System {
    Weighted,
    Zones,
    Grid,
}

impl Terminal {
    pub fn draw(swarm: &Swarm) -> Self {
        let some = number(1..=swarm.nodes as usize);
        let rule = match number(0..=18) {
            0 => Rule::First,
            1 | 2 => Rule::All,
            3 => Rule::Threshold(some),
            4 => Rule::Newest,
            5 => Rule::Function(some),
            6 => Rule::Matching(some),
            7 => Rule::Agreement,
            8 => Rule::Gather(System::Weighted),
            9 => Rule::Gather(System::Zones),
            10 => Rule::Gather(System::Grid),
            11 => Rule::Both(some),
            12 => Rule::Either(some),
            13 => Rule::PerSet,
            _ => Rule::Majority,
        };

        let grace = (swarm.has(Feature::Stragglers) && chance(0.2)).then(|| millis(0..=100));
        Self { rule, grace, reads_stragglers: swarm.uses(Feature::Stragglers, 0.5) }
    }
}

pub fn ids(nodes: u32) -> Vec<NodeId> {
    (1..=nodes).filter_map(NodeId::new).collect()
}

impl System {
    pub fn of(self, nodes: u32) -> Arc<dyn QuorumSystem + Send + Sync> {
        let ids = ids(nodes).into_iter();
        match self {
            Self::Weighted => Arc::new(Weighted::new(ids.map(|id| (id, u64::from(id.get()))))),
            Self::Zones => Arc::new(Zones::new(ids.map(|id| (id, id.get() % 2))).spread(2, 2)),
            Self::Grid => Arc::new(Grid::new([ids.collect::<Vec<_>>()]).unwrap().columns()),
        }
    }
}

impl Rule {
    /// Returns whether the rule is satisfied by the nodes for which `has_replied` is true.
    pub fn is_met(self, nodes: u32, has_replied: &dyn Fn(u32) -> bool) -> bool {
        let size = nodes as usize;
        let count = (1..=nodes).filter(|node| has_replied(*node)).count();
        let majority = Quorum::Majority.needed(size);

        match self {
            Self::First => count >= 1,
            Self::Majority | Self::Newest | Self::Agreement => count >= majority,
            Self::All => count == size,
            Self::Threshold(needed)
            | Self::Function(needed)
            | Self::Matching(needed)
            | Self::Either(needed) => count >= needed,
            Self::Both(needed) => count >= needed.max(majority),
            Self::Gather(system) => system.of(nodes).is_quorum(&ids(nodes), &|id| has_replied(id.get())),
            Self::PerSet => has_replied(1) && count > Quorum::Majority.needed(size - 1),
        }
    }

    /// Returns whether the rule simply counts replies, in which case its errors report how many were needed.
    pub fn only_counts(self) -> bool {
        matches!(self, Self::First | Self::Majority | Self::All | Self::Threshold(_))
    }
}
