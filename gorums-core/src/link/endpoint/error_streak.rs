//! Counts a node's consecutive errors, so that staged calls and idempotent failovers can avoid a node that fails every
//! request. Its latency does not reveal such a node, because errors are often faster than replies.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// The number of consecutive errors after which a node counts as failing. Occasional errors should not move
/// calls to a distant node. Envoy's outlier detection has the same default.
const FAILING_STREAK: u8 = 5;
/// How long a node counts as failing after its last error. This is longer than the interval between latency
/// probes, which extend it, and shorter than the 30 s in which a node must recover its rank (G12).
const FAILING_PERIOD: Duration = Duration::from_secs(20);

pub(crate) struct ErrorStreak {
    /// The number of errors since the last reply, capped at `FAILING_STREAK`.
    length: AtomicU8,
    created: Instant,
    /// When the streak was last extended or ended, in nanoseconds since `created`.
    changed_nanos: AtomicU64,
}

impl Default for ErrorStreak {
    fn default() -> Self {
        Self { length: 0.into(), created: Instant::now(), changed_nanos: 0.into() }
    }
}

impl ErrorStreak {
    /// Counts an error that the node is to blame for, unless the streak has changed since its call started.
    ///
    /// Concurrent calls record their errors and replies in no particular order. If each error counted, a node
    /// that fails a few requests of a large batch, or all of them for an instant, would seem to be failing.
    pub(crate) fn extend(&self, call_started_at: Instant) {
        if call_started_at < self.changed_at() {
            return;
        }

        self.record_change(Instant::now());
        let increment = |length| (length < FAILING_STREAK).then(|| length + 1);
        let _ = self.length.fetch_update(Relaxed, Relaxed, increment);
    }

    /// Ends the streak, because the node has replied or may have restarted.
    ///
    /// This runs for every reply, so it records the time only if there is a streak. At most one error that
    /// preceded the reply can then still count.
    #[inline]
    pub(crate) fn end(&self, now: Instant) {
        if self.length.load(Relaxed) > 0 {
            self.record_change(now);
            self.length.store(0, Relaxed);
        }
    }

    /// Returns whether the node is failing. The streak outlasts [`FAILING_PERIOD`], so a node that has not
    /// recovered by then is failing again after one error.
    pub(crate) fn is_failing(&self) -> bool {
        self.length.load(Relaxed) == FAILING_STREAK && self.changed_at().elapsed() < FAILING_PERIOD
    }

    fn changed_at(&self) -> Instant {
        self.created + Duration::from_nanos(self.changed_nanos.load(Relaxed))
    }

    #[cold]
    fn record_change(&self, now: Instant) {
        self.changed_nanos.store((now - self.created).as_nanos() as u64, Relaxed);
    }
}
