//! A node's average latency, which staged calls and failovers use to choose nodes.
//!
//! Only requests update the average, and a node that seems slow receives none. Staged calls therefore
//! occasionally send such a node a latency probe (G12).

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use super::error_streak::ErrorStreak;

/// Each sample's weight in the average is the inverse of this number, as in TCP's smoothed round-trip time
/// (RFC 6298).
const SMOOTHING_DIVISOR: u64 = 8;
/// The minimum time between two latency probes of a node. This matches the keepalive interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum number of calls that must skip a node between two latency probes. Otherwise, an infrequent
/// caller would probe on every call.
const CALLS_BETWEEN_PROBES: u8 = 4;

/// A global sequence number for unanswered failover requests, so that they can be ordered across nodes.
static UNANSWERED_FAILOVERS: AtomicU64 = AtomicU64::new(0);

pub(crate) struct LatencyAverage {
    /// The average in nanoseconds, or 0 before the first reply.
    average: AtomicU64,
    /// Whether a latency probe is in progress. If so, a reply that is faster than the average replaces the
    /// average outright, because smoothing would take dozens of probes to recover from a past fault.
    is_being_probed: AtomicBool,
    created: Instant,
    /// When the last latency probe started, in milliseconds since `created`.
    last_probe_millis: AtomicU64,
    /// The number of calls that have skipped the node since the last probe, capped at `CALLS_BETWEEN_PROBES`.
    times_passed_over: AtomicU8,
    /// The [sequence number](UNANSWERED_FAILOVERS) of the last failover that the node left unanswered, or 0.
    unanswered_failover: AtomicU64,
    /// The average latency immediately after the node last failed to answer a failover request.
    average_after_failover: AtomicU64,
    /// The errors since the last successful reply, during which the average says nothing about the node.
    pub(crate) error_streak: ErrorStreak,
}

impl Default for LatencyAverage {
    fn default() -> Self {
        Self {
            average: 0.into(),
            is_being_probed: false.into(),
            created: Instant::now(),
            last_probe_millis: 0.into(),
            times_passed_over: 0.into(),
            unanswered_failover: 0.into(),
            average_after_failover: 0.into(),
            error_streak: ErrorStreak::default(),
        }
    }
}

impl LatencyAverage {
    pub(crate) fn average(&self) -> Option<Duration> {
        Some(self.average.load(Relaxed)).filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }

    /// Records the latency of a successful reply that arrived at `now`.
    pub(crate) fn record_success(&self, latency: Duration, now: Instant) {
        if self.is_being_probed.load(Relaxed) {
            self.end_probe(latency);
        }
        self.record(latency);
        self.error_streak.end(now);
    }

    #[cold]
    fn end_probe(&self, latency: Duration) {
        self.is_being_probed.store(false, Relaxed);
        if self.average().is_some_and(|average| latency < average) {
            self.average.store(0, Relaxed);
        }
    }

    /// Updates the average. A concurrent update may be lost, which is harmless for an average.
    pub(crate) fn record(&self, latency: Duration) {
        let sample = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX).max(1);
        let average = match self.average.load(Relaxed) {
            0 => sample,
            old => (old - old / SMOOTHING_DIVISOR).saturating_add(sample / SMOOTHING_DIVISOR).max(1),
        };
        self.average.store(average, Relaxed);
    }

    /// Records that a call skipped this node in favour of others. Returns whether the call should
    /// [probe](Self::begin_probe) this node after all.
    pub(crate) fn record_skipped(&self, now: Instant) -> bool {
        let increment = |times| (times < CALLS_BETWEEN_PROBES).then(|| times + 1);
        let last_probe = self.created + Duration::from_millis(self.last_probe_millis.load(Relaxed));
        let has_enough_calls = self.times_passed_over.fetch_update(Relaxed, Relaxed, increment).is_err();
        has_enough_calls && now >= last_probe + PROBE_INTERVAL
    }

    pub(crate) fn begin_probe(&self, now: Instant) {
        self.last_probe_millis.store((now - self.created).as_millis() as u64, Relaxed);
        self.times_passed_over.store(0, Relaxed);
        self.is_being_probed.store(true, Relaxed);
    }

    pub(crate) fn has_been_probed(&self) -> bool {
        self.last_probe_millis.load(Relaxed) > 0
    }

    /// Records that the node did not answer a failover request. The time spent waiting for it must already
    /// have been added to the average.
    pub(crate) fn record_unanswered_failover(&self) {
        self.average_after_failover.store(self.average.load(Relaxed), Relaxed);
        let sequence = UNANSWERED_FAILOVERS.fetch_add(1, Relaxed) + 1;
        self.unanswered_failover.store(sequence, Relaxed);
    }

    /// Clears the unanswered failover, because the node has replied to a failover or may have restarted.
    pub(crate) fn forget_unanswered_failover(&self) {
        self.unanswered_failover.store(0, Relaxed);
    }

    /// Returns the sequence number of the last failover that the node left unanswered, or 0. If
    /// `trusts_average` is set, that failover is ignored once other calls have lowered the average.
    pub(crate) fn unanswered_failover(&self, trusts_average: bool) -> u64 {
        let is_faster = self.average.load(Relaxed) < self.average_after_failover.load(Relaxed);
        if trusts_average && is_faster { 0 } else { self.unanswered_failover.load(Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn probe_reply_replaces_average_only_if_faster() {
        for (reply, average) in [(8 * MS, 8 * MS), (160 * MS, 90 * MS)] {
            let latency = LatencyAverage::default();
            latency.record(80 * MS);

            latency.begin_probe(Instant::now());
            latency.record_success(reply, Instant::now());
            assert_eq!(latency.average(), Some(average));

            latency.record_success(Duration::ZERO, Instant::now());
            assert_eq!(latency.average(), Some(average * 7 / 8));
        }
    }
}
