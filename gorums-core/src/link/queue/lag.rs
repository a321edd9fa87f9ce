//! Whether a node keeps up with the requests that calls leave to its queue.
//!
//! Pure: no clock of its own. How long a queue is tells little, as every burst fills it; what counts is whether the node
//! empties it at the pace at which it was filled (compare "Controlling Queue Delay", Nichols and Jacobson, ACM Queue 2012).

use std::time::Duration;

use tokio::time::Instant;

/// How long calls that do not need a node wait for room in its queue before the queue checks whether the node keeps up.
pub(super) const PATIENCE: Duration = Duration::from_millis(100);
/// How often waiting calls have the queue check. If a check comes late, this process was paused, and the node is not to blame.
pub(crate) const CHECK: Duration = Duration::from_millis(20);
/// The shortest time that a node counts as lagging, so that a node that is always too slow rarely makes calls wait.
const LEAST: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The weight of all requests that the node has taken from those that the queue held.
    taken: u64,
    /// When the queue was last half full, and what had been taken by then.
    half_full: Option<(Instant, u64)>,
    /// Calls wait for room.
    full: Option<Full>,
    lags_since: Option<Instant>,
    /// What the node will have taken once it has taken all that the queue held when it began to lag.
    backlog: u64,
    /// The time that a far node gets on top of [`PATIENCE`].
    allowance: Duration,
}

#[derive(Debug)]
struct Full {
    /// When this measurement began, and what had been taken by then.
    since: Instant,
    taken: u64,
    /// What calls left to the queue while it filled up from half, and how long that took.
    left: u64,
    filled_in: Duration,
    checked: Instant,
}

impl Lag {
    pub(super) fn lags(&self) -> bool {
        self.lags_since.is_some()
    }

    /// The queue holds more than before.
    #[inline]
    pub(super) fn grew(&mut self, held: usize, limit: usize, now: impl FnOnce() -> Instant) {
        if held > limit / 2 && self.half_full.is_none() {
            self.half_full = Some((now(), self.taken));
        }
    }

    /// The node has taken requests of so much weight.
    #[inline]
    pub(super) fn shrank(&mut self, by: usize, held: usize, limit: usize) {
        self.taken += by as u64;
        if held <= limit / 2 {
            (self.half_full, self.full) = (None, None);
        }
    }

    /// A call waits for room.
    pub(super) fn is_full(&mut self, limit: usize, now: Instant) {
        let (half, taken_then) = *self.half_full.get_or_insert((now, self.taken));
        self.full.get_or_insert_with(|| {
            let left = self.taken - taken_then + limit as u64 / 2;
            let filled_in = (now - half).max(Duration::from_micros(1));
            Full { since: now, taken: self.taken, left, filled_in, checked: now }
        });
    }

    /// Excuses the node for its distance, and for the time in which this process has not run. Its window takes some round
    /// trips to grow.
    pub(super) fn excuse(&mut self, round_trip: Duration, now: Instant) {
        self.allowance = 3 * round_trip;
        if let Some(full) = &mut self.full {
            let pause = (now - std::mem::replace(&mut full.checked, now)).saturating_sub(CHECK + CHECK / 4);
            full.since += pause;
        }
    }

    /// Whether the node lags from now on. It does if calls have waited long enough, and meanwhile the node has taken
    /// less than half of what they would have left to it, and less than a quarter of what the queue can hold.
    pub(super) fn judge(&mut self, limit: usize, now: Instant) -> bool {
        let Some(full) = self.full.as_mut().filter(|full| now >= full.since + PATIENCE + self.allowance)
        else {
            return false;
        };
        let taken = u128::from(self.taken - full.taken);
        let of_callers = u128::from(full.left) * (now - full.since).as_nanos() / full.filled_in.as_nanos();
        if taken > 0
            && taken
                >= (of_callers / 2).min(
                    limit as u128 / 4 * (PATIENCE + self.allowance / 3).as_micros() / PATIENCE.as_micros(),
                )
        {
            (full.since, full.taken) = (now, self.taken);
            return false;
        }
        self.lags_since = Some(now);
        true
    }

    /// The queue holds this much when the node begins to lag.
    pub(super) fn owes(&mut self, held: usize) {
        self.backlog = self.taken + held as u64;
    }

    /// Whether the node has taken all that the queue held when it began to lag.
    pub(super) fn has_taken_backlog(&self) -> bool {
        self.taken >= self.backlog
    }

    /// Whether it has lagged for long enough, so that a node which has caught up may be relied on again.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.lags_since.is_none_or(|since| now >= since + LEAST)
    }

    /// The node keeps up again, or there is a new connection.
    pub(super) fn end(&mut self) {
        *self = Self { taken: self.taken, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LIMIT: usize = 1 << 20;

    /// Calls leave so much in a millisecond until the queue is full, while the node takes less. Then the node goes on as told.
    /// Gives whether it lags.
    fn lags(left: usize, taken: usize, then: usize) -> bool {
        let (mut lag, mut now, mut held) = (Lag::default(), Instant::now(), 0);
        while held + left - taken <= LIMIT {
            held += left;
            lag.grew(held, LIMIT, || now);
            held -= taken;
            lag.shrank(taken, held, LIMIT);
            now += MS;
        }
        lag.is_full(LIMIT, now);
        assert!(!lag.judge(LIMIT, now + PATIENCE - MS), "too early");
        lag.shrank(then * PATIENCE.as_millis() as usize, LIMIT, LIMIT);
        lag.judge(LIMIT, now + PATIENCE)
    }

    #[test]
    fn a_node_keeps_up_at_half_the_pace() {
        for (left, taken, then, expected) in [
            (1_000, 900, 900, false),
            (1_000, 600, 600, false),
            (1_000, 400, 400, true),
            (1_000, 900, 0, true),
            // A burst: whoever takes a quarter of the queue meanwhile is fast enough, however fast it was filled.
            (LIMIT / 2, 0, LIMIT / 100, false),
            (LIMIT / 2, 0, LIMIT / 1_000, true),
        ] {
            assert_eq!(lags(left, taken, then), expected, "{left} {taken} {then}");
        }
    }

    #[test]
    fn a_node_that_stops_later_lags_then() {
        let (mut lag, now) = (Lag::default(), Instant::now());
        lag.is_full(LIMIT, now);
        lag.shrank(LIMIT, LIMIT, LIMIT);
        assert!(!lag.judge(LIMIT, now + PATIENCE) && !lag.judge(LIMIT, now + PATIENCE + MS));
        assert!(lag.judge(LIMIT, now + 2 * PATIENCE) && lag.lags());
        assert!(!lag.is_over(now + LEAST) && lag.is_over(now + 2 * PATIENCE + LEAST));
        lag.end();
        assert!(!lag.lags() && !lag.judge(LIMIT, now + 100 * PATIENCE));
    }
}
