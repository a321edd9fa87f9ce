//! The rates at which one peer sends requests and bytes, and causes refusals. Pure.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::access::bucket::{BURST_DURATION, Bucket};
use crate::transport::MAX_FRAME;

/// How many refusals a peer may cause per second before its streams are read more slowly. A refusal costs about as much
/// as a quick handler.
const REFUSALS_PER_SECOND: u64 = 2_000;
/// At the byte limit, a stream waits for one slice of each other stream, so 20 ms for each.
const SLICES_PER_SECOND: u64 = 50;
/// A peer is steady once it has sent requests for this long without a refusal. A single burst is shorter.
const STEADY_AFTER: Duration = Duration::from_millis(500);
/// A longer silence is no stall. With the defaults, this covers noticing a dead connection (13 s) and reconnecting (7 s).
const MAX_STALL: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Rates {
    requests: Bucket,
    bytes: Bucket,
    refusals: Bucket,
    /// The times of the first and the last request since the peer was last quiet or over its rate.
    streak: Option<(Instant, Instant)>,
    /// The requests that have overflowed the bucket during the last stall, and the time until which they may be used.
    saved: Option<(u64, Instant)>,
}

impl Rates {
    /// Counts a request, unless it exceeds `per_second`.
    ///
    /// After a stall of the network or of this process, the requests of that time arrive together. So a steady peer that
    /// falls silent keeps its whole allowance for the silence, and has as long again to use it.
    pub(super) fn try_request(&mut self, per_second: u64, now: Instant) -> bool {
        let (mut first, last) = self.streak.unwrap_or((now, now));
        let silence = now - last;
        if let Some(overflow) = silence.checked_sub(BURST_DURATION) {
            if self.may_be_stalled(now) {
                let requests = overflow.as_millis() * u128::from(per_second) / 1_000;
                self.saved = Some((requests.try_into().unwrap_or(u64::MAX), now + silence));
            } else {
                first = now;
            }
        }
        let is_admitted = match &mut self.saved {
            Some((requests, until)) if *requests > 0 && now < *until => {
                *requests -= 1;
                true
            }
            _ => self.requests.try_take(per_second, now),
        };
        self.streak = is_admitted.then_some((first, now));
        is_admitted
    }

    pub(super) fn record_refusal(&mut self, now: Instant) {
        self.refusals.take(1, REFUSALS_PER_SECOND, now);
    }

    /// Reserves up to `bytes` for reading. Returns how many, and the time until they may be read.
    pub(super) fn reserve_slice(
        &mut self,
        bytes: usize,
        per_second: Option<u64>,
        now: Instant,
    ) -> (usize, Duration) {
        // Refusals delay only later slices, so one slice must not hold too many requests.
        let mut len = (bytes as u64).min(MAX_FRAME.into());
        if let Some(per_second) = per_second {
            len = len.min(per_second.div_ceil(SLICES_PER_SECOND).max(self.bytes.balance(per_second, now)));
            self.bytes.take(len, per_second, now);
        }
        (len as usize, self.bytes.time_until_debt_repaid(now).max(self.refusals.time_until_debt_repaid(now)))
    }

    /// Whether forgetting the peer would change nothing.
    pub(super) fn is_at_rest(&self, now: Instant) -> bool {
        let buckets = [self.requests, self.bytes, self.refusals];
        buckets.iter().all(|bucket| bucket.time_to_fill(now).is_zero()) && !self.may_be_stalled(now)
    }

    fn may_be_stalled(&self, now: Instant) -> bool {
        self.streak.is_some_and(|(first, last)| last - first >= STEADY_AFTER && now - last <= MAX_STALL)
    }
}
