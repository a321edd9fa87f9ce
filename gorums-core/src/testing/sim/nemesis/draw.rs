//! The distributions from which faults are drawn.

use std::ops::RangeInclusive;
use std::time::Duration;

use fastrand::Rng;

/// With the default back-off, a caller gives up on a node that is down within about 100 to 300 ms.
const OUTAGE_MS: RangeInclusive<u64> = 150..=300;

/// Draws one of the choices, in proportion to their weights. At least one weight has to be positive.
pub(super) fn weighted<'a, T>(rng: &mut Rng, choices: &'a [(u32, T)]) -> &'a T {
    let mut rest = rng.u32(..choices.iter().map(|(weight, _)| weight).sum::<u32>());
    for (weight, choice) in choices {
        if rest < *weight {
            return choice;
        }
        rest -= weight;
    }
    unreachable!("the number is below the sum of the weights")
}

/// Draws each order of magnitude between the bounds equally often.
pub(super) fn log_uniform(rng: &mut Rng, (low, high): (f64, f64)) -> f64 {
    low * (high / low).powf(rng.f64())
}

/// Draws a duration in the same way. If the bounds conflict, the upper one holds.
pub(super) fn duration_between(rng: &mut Rng, shortest: Duration, longest: Duration) -> Duration {
    let seconds = log_uniform(rng, (shortest.min(longest).as_secs_f64(), longest.as_secs_f64()));
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

/// Draws a time from zero up to `whole`.
pub(super) fn part_of(rng: &mut Rng, whole: Duration) -> Duration {
    whole_ms(whole.mul_f64(rng.f64()))
}

/// Draws a time for which a host has to be down so that calls to it fail, and are not sent again.
pub(super) fn outage(rng: &mut Rng) -> Duration {
    Duration::from_millis(rng.u64(OUTAGE_MS))
}

pub(super) fn whole_ms(duration: Duration) -> Duration {
    Duration::from_millis(duration.as_millis() as u64)
}
