//! Measures how fast callers would add work to a backlog if they never had to wait for its node.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// Old samples fade once they cover this many times the limit of the backlog.
const MEMORY_IN_LIMITS: f64 = 2.0;
/// They also have to cover this many call latencies, because calls may complete in waves.
const MEMORY_IN_LATENCIES: f64 = 4.0;

/// And they have to cover this many calls, which matters if a few of them fill the backlog.
const MEMORY_IN_CALLS: f64 = 32.0;
/// While the backlog is short, each call keeps this share of the earlier samples, so that about eight calls count.
const RECENT_DECAY: f64 = 7.0 / 8.0;

/// The pace of the callers.
///
/// Once calls are blocked, the slow node sets their pace, and it can no longer be measured directly. Then the last measurement
/// stays in force. It is only replaced if the quorum proves to be faster in the time in which it has calls to work on.
#[derive(Debug, Default)]
pub(super) struct Pace {
    measured: Sample,
    /// The work of throttled calls, and the time in which at least one of them waited for its quorum.
    throttled: Sample,
    last_added: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    work: f64,
    seconds: f64,
    calls: f64,
}

#[expect(clippy::cast_precision_loss, reason = "a pace is an estimate")]
impl Pace {
    /// Records the `work` of a call while the backlog is short. `call` lasts from its start to its quorum.
    ///
    /// Only recent calls count, and no idle time, so that a light load does not hide the pace of a heavy one that follows.
    pub(super) fn record_recent(&mut self, work: usize, call: Range<Instant>) {
        let since = self.advance(&call).max(call.start);
        self.measured.scale(RECENT_DECAY);
        self.measured.add(work as f64, call.end - since);
        self.throttled = Sample::default();
    }

    /// Records a call while the backlog is long. The time between calls counts too, because callers may have other work.
    pub(super) fn record(&mut self, work: usize, call: Range<Instant>, limit: usize) {
        let since = self.advance(&call);
        self.measured.add(work as f64, call.end - since);
        self.measured.fade(limit as f64, call.end - call.start);
    }

    /// Records a call that started after the node had begun to block calls.
    pub(super) fn record_throttled(&mut self, work: usize, call: Range<Instant>, limit: usize) {
        let since = self.advance(&call).max(call.start);
        self.throttled.add(work as f64, call.end - since);
        let Sample { work, seconds, .. } = self.throttled;
        let is_faster = seconds * self.measured.work < self.measured.seconds * work;
        if self.throttled.fade(limit as f64, call.end - call.start) && is_faster {
            self.measured = self.throttled;
        }
    }

    /// Leaves the time since the last call out of the pace, because the calls of that time were not recorded.
    pub(super) fn skip_gap(&mut self) {
        self.last_added = None;
    }

    /// Returns when the previous call added its work, and remembers this one instead.
    fn advance(&mut self, call: &Range<Instant>) -> Instant {
        self.last_added.replace(call.end).unwrap_or(call.start)
    }

    /// How long the callers need to add this much work; zero before the first sample.
    pub(super) fn time_for(&self, work: usize) -> Duration {
        let Sample { work: measured, seconds, .. } = self.measured;
        Duration::try_from_secs_f64(seconds * work as f64 / measured).unwrap_or_default()
    }
}

impl Sample {
    fn add(&mut self, work: f64, time: Duration) {
        self.calls += 1.0;
        self.work += work;
        self.seconds += time.as_secs_f64();
    }

    fn scale(&mut self, factor: f64) {
        self.calls *= factor;
        self.work *= factor;
        self.seconds *= factor;
    }

    /// Halves the sample if it covers enough work and time. Returns whether it did.
    fn fade(&mut self, limit: f64, latency: Duration) -> bool {
        let is_full = self.calls >= MEMORY_IN_CALLS
            && self.work >= MEMORY_IN_LIMITS * limit
            && self.seconds > MEMORY_IN_LATENCIES * latency.as_secs_f64();
        if is_full {
            self.scale(0.5);
        }
        is_full
    }
}
