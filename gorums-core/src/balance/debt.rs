//! Decides when a balanced call hedges, by the rule in [`Stage::balanced`](crate::Stage::balanced).
//!
//! A caller cannot tell a hung node from an expensive request until the node replies, so hedges pay in
//! hindsight: a wasted hedge adds to a *debt*, which postpones later hedges until other replies have repaid it.

use std::time::Duration;

use tokio::time::Instant;

use super::{HISTORY_LIFETIME, LATE_MULTIPLE, MEASUREMENT_LIFETIME};

/// The shortest hedge delay, which is the resolution of Tokio's timers.
const MIN_DELAY: Duration = Duration::from_millis(1);
/// While the latency is unknown, only the timeout hints at it. A call is then late after its timeout divided
/// by this: 625 ms with the default timeout.
const INITIAL_DELAY_DIVISOR: u32 = 8;
/// A very long timeout is only a safeguard, and says nothing about the latency.
const MAX_INITIAL_DELAY: Duration = Duration::from_secs(10);
/// Half of the default timeout.
const INITIAL_DELAY_WITHOUT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// If a hedge gets no reply either, an expensive request is more likely than a second hung node. This is the
/// default timeout, so that a default call hedges only once before its last hedge.
const MIN_REPEAT_DELAY: Duration = Duration::from_secs(5);
/// A wasted hedge adds this multiple of its request's latency to the debt, so that equally expensive requests
/// are not hedged until half of it is repaid.
const WASTE_MULTIPLE: u32 = 2;
/// One part of wasted work is repaid by this many parts of useful work. That is the 5% of extra load that the
/// paper "The Tail at Scale" suggests.
const WORK_PER_WASTE: u32 = 20;
/// It is also repaid by this many parts of elapsed time, for callers that make few calls.
const TIME_PER_WASTE: u32 = 100;

/// The cost of a method's hedges so far.
pub(crate) struct Hedging {
    /// The number of running calls that have hedged.
    pub(crate) hedged_calls: u32,
    /// The debt as of `updated_at`.
    debt: Duration,
    updated_at: Instant,
    /// When a hedge was last wasted.
    wasted_at: Instant,
}

/// One call's delays, measured from the start of its round.
pub(crate) struct HedgeDelays {
    /// When a pending request counts against its node.
    pub(crate) late: Duration,
    pub(crate) first: Duration,
    /// The earliest time for each further hedge.
    pub(crate) repeat: Duration,
    /// When the call hedges regardless of the debt, because guarantee G2 requires it.
    pub(crate) last: Duration,
    /// Whether the last hedge asks all remaining nodes. If recent replies were too slow for this timeout, the
    /// nodes are probably busy rather than hung, and asking all of them would multiply their load.
    pub(crate) may_ask_all: bool,
}

impl Hedging {
    pub(super) fn new(now: Instant) -> Self {
        Self { hedged_calls: 0, debt: Duration::ZERO, updated_at: now, wasted_at: now }
    }

    /// Returns the delays for a call with this `timeout`, given the method's typical `latency`.
    pub(crate) fn delays(
        &self,
        latency: Option<Duration>,
        timeout: Option<Duration>,
        now: Instant,
    ) -> HedgeDelays {
        let initial_delay = initial_delay(timeout);
        let timeout = timeout.unwrap_or(Duration::MAX);
        let typical = latency.unwrap_or(initial_delay / LATE_MULTIPLE);
        let debt = self.debt(now);

        // Each hedged call adds a typical latency, so a stall of all nodes adds at most one worker's load.
        let late = latency.map_or(initial_delay, |latency| latency * LATE_MULTIPLE).max(MIN_DELAY);
        let first = late.saturating_add(typical.saturating_mul(self.hedged_calls)).min(timeout / 2) + debt;

        // Further hedges wait until the timeout suggests that the call is not just slow. If the latency is
        // unknown, the first hedge may have been needless, so they wait twice as long.
        let patience = initial_delay * if latency.is_some() { 2 } else { 4 };
        let repeat = first.max(patience).max(MIN_REPEAT_DELAY);

        // The last hedge lets a typical call finish first, unless only calls with longer timeouts can.
        let slack = if typical < timeout { timeout.saturating_sub(typical) } else { timeout };
        let time_left = (timeout / 4).min(slack / 2);
        let last = timeout.saturating_sub(time_left);
        let has_slow_requests = debt > timeout && now - self.wasted_at <= MEASUREMENT_LIFETIME;
        let may_ask_all = typical <= time_left && !has_slow_requests;

        HedgeDelays { late: late.min(timeout / 2), first, repeat, last, may_ask_all }
    }

    pub(crate) fn record_reply(&mut self, latency: Duration, has_wasted_hedge: bool, now: Instant) {
        let debt = self.debt(now);
        let cost = latency * WASTE_MULTIPLE;

        self.updated_at = now;
        self.debt = if has_wasted_hedge {
            self.wasted_at = now;
            // A pause of the whole cluster wastes many hedges at once, but says no more than two of them do.
            (debt.min(cost) + cost).max(debt)
        } else {
            debt.saturating_sub(cost / WORK_PER_WASTE)
        };
    }

    fn debt(&self, now: Instant) -> Duration {
        let idle = now - self.updated_at;
        let debt = self.debt.saturating_sub(idle * WASTE_MULTIPLE / TIME_PER_WASTE);
        if idle > HISTORY_LIFETIME { Duration::ZERO } else { debt }
    }
}

/// Returns when a call with this `timeout` is late, if the method's latency is unknown.
pub(super) fn initial_delay(timeout: Option<Duration>) -> Duration {
    let guess = |timeout: Duration| (timeout / INITIAL_DELAY_DIVISOR).min(MAX_INITIAL_DELAY);
    timeout.map_or(INITIAL_DELAY_WITHOUT_TIMEOUT, guess)
}

impl HedgeDelays {
    /// Returns when to check again after a check at `age`, if the next hedge is `due` at that time. Other
    /// calls move it in both directions, so the checks neither wait for it nor follow each of its steps.
    pub(crate) fn check_after(&self, age: Duration, due: Duration) -> Duration {
        due.clamp(age + age / 8, age * 2).max(age + MIN_DELAY).min(self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn wasted_hedges_add_a_bounded_debt() {
        for (count, debt) in [(1, 200 * MS), (2, 400 * MS), (1_000, 400 * MS)] {
            let now = Instant::now();
            let mut hedging = Hedging::new(now);

            (0..count).for_each(|_| hedging.record_reply(100 * MS, true, now));

            assert_eq!(hedging.debt(now), debt, "{count} hedges");
        }
    }

    #[test]
    fn replies_and_time_repay_the_debt() {
        let start = Instant::now();
        let mut hedging = Hedging::new(start);
        hedging.record_reply(100 * MS, true, start);

        let later = start + 1_000 * MS;
        assert_eq!(hedging.debt(later), 180 * MS);

        hedging.record_reply(1_000 * MS, false, later);
        assert_eq!(hedging.debt(later), 80 * MS);
    }

    #[test]
    fn each_hedged_call_postpones_the_others_by_a_typical_latency() {
        let now = Instant::now();
        for (hedged_calls, first) in [(0, 30 * MS), (10, 130 * MS), (1_000, 2_500 * MS)] {
            let hedging = Hedging { hedged_calls, ..Hedging::new(now) };

            assert_eq!(hedging.delays(Some(10 * MS), Some(5_000 * MS), now).first, first);
        }
    }

    #[test]
    fn last_hedge_asks_all_nodes_only_if_replies_fit_the_timeout() {
        let now = Instant::now();
        for (typical, debt, last, may_ask_all) in [
            (1_000, 4_000, 3_000, true),
            (1_001, 0, 3_000, false),
            (10, 4_001, 3_000, false),
            (3_000, 0, 3_500, false),
            (9_000, 0, 3_000, false),
        ] {
            let hedging = Hedging { debt: debt * MS, ..Hedging::new(now) };

            let delays = hedging.delays(Some(typical * MS), Some(4_000 * MS), now);

            assert_eq!(delays.last, last * MS, "{typical} ms, debt {debt} ms");
            assert_eq!(delays.may_ask_all, may_ask_all, "{typical} ms, debt {debt} ms");
        }
    }
}
