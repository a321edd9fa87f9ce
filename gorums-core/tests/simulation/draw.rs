//! Random choices, derived from the seed of the running simulation.

use std::ops::RangeInclusive;
use std::time::Duration;

use gorums::testing::sim;

pub use gorums::testing::sim::chance;

pub fn number(range: RangeInclusive<usize>) -> usize {
    sim::random(*range.start() as u64..=*range.end() as u64) as usize
}

pub fn millis(range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(sim::random(range))
}

pub fn one_of<T: Clone>(choices: &[T]) -> T {
    choices[number(0..=choices.len() - 1)].clone()
}

/// Returns a random subset, in which each choice is included with 50% probability.
pub fn subset<T: Copy>(choices: &[T]) -> Vec<T> {
    choices.iter().copied().filter(|_| chance(0.5)).collect()
}
