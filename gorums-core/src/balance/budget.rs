//! Limits the extra load that hedges cause, so that they cannot turn a busy period into an overload.

use std::time::Duration;

use tokio::time::Instant;

/// The number of replies needed per hedge. This limits the extra load from hedges to 5%, as the paper "The
/// Tail at Scale" suggests.
const REPLIES_PER_HEDGE: u32 = 20;
/// The maximum number of unused hedges that the budget can hold. This is enough for the calls that reach a
/// node just after it hangs.
const MAX_SAVED_HEDGES: u32 = 10;
/// One hedge is allowed per interval regardless of the budget, for callers that make too few calls to refill
/// it.
const FREE_HEDGE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct HedgeBudget {
    /// The number of replies that count towards future hedges.
    saved_replies: u32,
    next_free_hedge_at: Instant,
}

impl HedgeBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self { saved_replies: 0, next_free_hedge_at: now }
    }

    pub(super) fn record_reply(&mut self) {
        self.saved_replies = (self.saved_replies + 1).min(MAX_SAVED_HEDGES * REPLIES_PER_HEDGE);
    }

    pub(super) fn try_take(&mut self, now: Instant) -> bool {
        if let Some(rest) = self.saved_replies.checked_sub(REPLIES_PER_HEDGE) {
            self.saved_replies = rest;
            return true;
        }

        let is_free = now >= self.next_free_hedge_at;
        if is_free {
            self.next_free_hedge_at = now + FREE_HEDGE_INTERVAL;
        }
        is_free
    }
}
