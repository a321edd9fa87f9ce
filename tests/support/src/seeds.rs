//! Seeds for randomized tests that do not use the simulator.

use std::env;
use std::ops::Range;

/// Returns the seeds that `GORUMS_SEEDS` selects, or `0..default_count` if it is not set.
///
/// The variable has the same format as for simulations: a range such as `500..900` or `500..=900`, or a
/// count such as `2000`, which means `1..=2000`.
pub fn seeds(default_count: u64) -> Range<u64> {
    let Ok(selection) = env::var("GORUMS_SEEDS") else {
        return 0..default_count;
    };

    if let Some((first, last)) = selection.split_once("..=") {
        parse(first)..parse(last) + 1
    } else if let Some((first, end)) = selection.split_once("..") {
        parse(first)..parse(end)
    } else {
        1..parse(&selection) + 1
    }
}

fn parse(number: &str) -> u64 {
    number.trim().parse().expect("GORUMS_SEEDS must be a number or a range")
}
