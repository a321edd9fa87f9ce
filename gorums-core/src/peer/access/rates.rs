//! Rate limits for one peer's requests, bytes and rejected requests. The caller passes in the time.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::access::bucket::{BURST_DURATION, Bucket};
use crate::transport::MAX_FRAME;

/// How many of a peer's requests may be rejected per second before its streams are throttled. A rejection
/// costs about as much as a fast handler.
const REFUSALS_PER_SECOND: u64 = 2_000;
/// Each second's byte allowance is divided into this many slices. When a peer is at its byte limit, its
/// streams take turns reading one slice each, so a stream waits 20 ms for each other stream.
const SLICES_PER_SECOND: u64 = 50;
/// A peer counts as steady once it has sent requests for this long without a rejection. A single burst does
/// not last this long.
const STEADY_AFTER: Duration = Duration::from_millis(500);
/// The longest silence that counts as a stall. With the default settings, this covers detecting a dead
/// connection (13 s) and reconnecting (7 s).
const MAX_STALL: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Rates {
    requests: Bucket,
    bytes: Bucket,
    refusals: Bucket,
    /// The times of the first and last requests since the peer was last idle or over its rate limit.
    streak: Option<(Instant, Instant)>,
    /// The number of extra requests that the peer may send to make up for its last stall, beyond the bucket's
    /// capacity, and the time at which this allowance expires.
    saved: Option<(u64, Instant)>,
}

impl Rates {
    /// Counts a request and returns true, or returns false if it would exceed `per_second`.
    ///
    /// When the network or this process stalls, the delayed requests arrive in one burst. If a peer that was
    /// sending steadily goes silent, it therefore keeps its full allowance for the silent period. The saved
    /// allowance stays valid for as long as the silence lasted.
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

    /// Reserves up to `bytes` for reading. Returns the number of bytes reserved, and the delay before they
    /// may be read.
    pub(super) fn reserve_slice(
        &mut self,
        bytes: usize,
        per_second: Option<u64>,
        now: Instant,
    ) -> (usize, Duration) {
        // Throttling for rejected requests only affects later slices, so cap the slice's size to bound how
        // many requests it can contain.
        let mut len = (bytes as u64).min(MAX_FRAME.into());
        if let Some(per_second) = per_second {
            let slice_limit = per_second.div_ceil(SLICES_PER_SECOND).max(self.bytes.balance(per_second, now));
            len = len.min(slice_limit);
            self.bytes.take(len, per_second, now);
        }

        let delay = self.bytes.time_until_debt_repaid(now).max(self.refusals.time_until_debt_repaid(now));
        (len as usize, delay)
    }

    /// Returns whether this state can be discarded without affecting the peer's limits.
    pub(super) fn is_at_rest(&self, now: Instant) -> bool {
        let buckets = [self.requests, self.bytes, self.refusals];
        buckets.iter().all(|bucket| bucket.time_to_fill(now).is_zero()) && !self.may_be_stalled(now)
    }

    fn may_be_stalled(&self, now: Instant) -> bool {
        self.streak.is_some_and(|(first, last)| last - first >= STEADY_AFTER && now - last <= MAX_STALL)
    }
}
