//! The causes of tail latency that `--tail` can add to the simulated work.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// One attempt in this many straggles. That is often enough to determine the p99 of calls that do not hedge.
pub(crate) const STRAGGLER_ODDS: u64 = 50;
/// A straggler takes this many times as long as usual, like a request that is caught in a collector's pause.
pub(crate) const STRAGGLER_SLOWDOWN: u32 = 20;
/// One request in this many is expensive. That is too rare to determine the p99, which therefore shows how
/// they affect the other requests.
pub(crate) const EXPENSIVE_ODDS: u64 = 200;
/// An expensive request takes this many times as long as usual, like a scan among point reads.
const EXPENSIVE_SLOWDOWN: u32 = 50;

/// The reason that some requests take much longer than the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Tail {
    /// 2% of attempts take 20 times as long, but would be fast on another node
    Stragglers,
    /// After the warm-up, one node stays connected, but its handlers never finish
    HungNode,
    /// 0.5% of requests take 50 times as long on any node, and the caller knows which
    Expensive,
}

impl Tail {
    /// Returns the label for tables.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Stragglers => "stragglers",
            Self::HungNode => "hung node",
            Self::Expensive => "expensive",
        }
    }
}

/// How much work a request takes on a healthy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    Usual,
    Expensive,
}

impl Cost {
    /// Returns the cost as a multiple of `--work`.
    pub(crate) fn units(self) -> u32 {
        match self {
            Self::Usual => 1,
            Self::Expensive => EXPENSIVE_SLOWDOWN,
        }
    }
}

/// A source of independent random events that many tasks can share.
#[derive(Debug, Default)]
pub(crate) struct Dice {
    seed: RandomState,
    rolls: AtomicU64,
}

impl Dice {
    /// Returns `true` with a probability of one in `odds`.
    pub(crate) fn one_in(&self, odds: u64) -> bool {
        let roll = self.rolls.fetch_add(1, Relaxed);
        self.seed.hash_one(roll).is_multiple_of(odds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_occur_at_the_given_odds() {
        let dice = Dice::default();

        let events = (0..100_000).filter(|_| dice.one_in(50)).count();

        // The standard deviation is 44, so these bounds are nine deviations from the mean.
        assert!((1_600..2_400).contains(&events), "{events}");
    }
}
