//! The seeds of tests that draw their inputs without the simulator.

use std::ops::Range;

/// The seeds below `default`, unless `GORUMS_SEEDS` names others, as it does for a simulation: `2000` stands for 1 to 2000, and
/// `500..900` and `500..=900` are ranges.
pub(crate) fn seeds(default: u64) -> Range<u64> {
    let Ok(seeds) = std::env::var("GORUMS_SEEDS") else { return 0..default };
    let number = |text: &str| text.trim().parse::<u64>().expect("GORUMS_SEEDS is a number or a range");
    match (seeds.split_once("..="), seeds.split_once("..")) {
        (Some((first, last)), _) => number(first)..number(last) + 1,
        (None, Some((first, end))) => number(first)..number(end),
        (None, None) => 1..number(&seeds) + 1,
    }
}
