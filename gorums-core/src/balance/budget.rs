//! Limits the extra load that hedges cause, so that they cannot turn a busy period into an overload.

use std::time::Duration;

use tokio::time::Instant;

/// Hedges add at most 5% to the load, the share that "The Tail at Scale" suggests.
const REPLIES_PER_HEDGE: u32 = 20;
/// The maximum number of hedges that can be saved up. This covers the calls that reach a node just after it
/// hangs.
const MAX_SAVED_HEDGES: u32 = 10;
/// A caller that makes too few calls to earn hedges may still send one hedge per interval.
const FREE_HEDGE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct HedgeBudget {
    /// The replies that have not been spent on hedges yet.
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
