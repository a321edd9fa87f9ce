//! The cost of a method's wasted hedges.
//!
//! A caller cannot tell a hung node from an expensive request until the node replies. If a late node does
//! reply, its hedge was *wasted*. That adds to a *debt*, which postpones later hedges by its amount. Other
//! replies and the passage of time repay it.

use std::time::Duration;

use tokio::time::Instant;

use super::{HISTORY_LIFETIME, MEASUREMENT_LIFETIME};

/// A wasted hedge adds this multiple of its request's latency to the debt, so that equally expensive requests
/// are not hedged until half of it is repaid.
const WASTE_MULTIPLE: u32 = 2;
/// One part of wasted work is repaid by this many parts of useful work. That is the 5% of extra load that the
/// paper "The Tail at Scale" suggests.
const WORK_PER_WASTE: u32 = 20;
/// It is also repaid by this many parts of elapsed time, for callers that make few calls.
const TIME_PER_WASTE: u32 = 100;

pub(crate) struct Debt {
    /// The debt as of `updated_at`.
    amount: Duration,
    updated_at: Instant,
    /// When a hedge was last wasted.
    wasted_at: Instant,
}

impl Debt {
    pub(super) fn new(now: Instant) -> Self {
        Self { amount: Duration::ZERO, updated_at: now, wasted_at: now }
    }

    pub(crate) fn record_reply(&mut self, latency: Duration, has_wasted_hedge: bool, now: Instant) {
        let amount = self.amount(now);
        let cost = latency * WASTE_MULTIPLE;

        self.updated_at = now;
        self.amount = if has_wasted_hedge {
            self.wasted_at = now;
            // A pause of the whole cluster wastes many hedges at once, but says no more than two of them do.
            (amount.min(cost) + cost).max(amount)
        } else {
            amount.saturating_sub(cost / WORK_PER_WASTE)
        };
    }

    pub(super) fn amount(&self, now: Instant) -> Duration {
        let idle = now - self.updated_at;
        let amount = self.amount.saturating_sub(idle * WASTE_MULTIPLE / TIME_PER_WASTE);
        if idle > HISTORY_LIFETIME { Duration::ZERO } else { amount }
    }

    pub(super) fn has_grown_recently(&self, now: Instant) -> bool {
        now - self.wasted_at <= MEASUREMENT_LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn wasted_hedges_add_a_bounded_debt() {
        for (count, amount) in [(1, 200 * MS), (2, 400 * MS), (1_000, 400 * MS)] {
            let now = Instant::now();
            let mut debt = Debt::new(now);

            (0..count).for_each(|_| debt.record_reply(100 * MS, true, now));

            assert_eq!(debt.amount(now), amount, "{count} hedges");
        }
    }

    #[test]
    fn replies_and_time_repay_the_debt() {
        let start = Instant::now();
        let mut debt = Debt::new(start);
        debt.record_reply(100 * MS, true, start);

        let later = start + 1_000 * MS;
        assert_eq!(debt.amount(later), 180 * MS);

        debt.record_reply(1_000 * MS, false, later);
        assert_eq!(debt.amount(later), 80 * MS);
    }
}
