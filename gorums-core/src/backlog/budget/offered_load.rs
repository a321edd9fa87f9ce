//! Estimates the offered load: how fast callers would add work to a backlog if they never had to wait for its
//! node.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// Old measurements do not decay until the measured work exceeds this many full backlogs. Concurrent uploads
/// can finish together and add half a backlog in one burst, and such a burst must remain a small fraction of
/// the measured work.
const MIN_MEASURED_BACKLOGS: f64 = 4.0;
/// Old measurements do not decay until they span this multiple of the call latency, because calls may
/// complete in waves.
const MIN_MEASURED_LATENCIES: f64 = 4.0;

/// Old measurements do not decay until they include this many calls, so that a few large calls do not
/// dominate the estimate.
const MIN_MEASURED_CALLS: f64 = 32.0;
/// While the backlog is short, each call scales the earlier samples by this factor, so the estimate covers
/// about eight calls.
const SHORT_BACKLOG_DECAY: f64 = 7.0 / 8.0;

/// The rate measured from throttled calls replaces the estimate only if it is higher by this factor.
/// Otherwise, the estimate would stick at the highest of many noisy measurements. As a result, the estimate
/// can be as low as 3/4 of the true rate, which guarantee G2 allows for.
const MIN_SPEEDUP: f64 = 4.0 / 3.0;
/// The upper bound on time estimates. It is longer than any caller waits, and small enough that sums cannot
/// overflow.
const MAX_TIME_TO_PRODUCE: Duration = Duration::from_secs(3_600);

/// Estimates the rate at which callers produce work. While a slow node blocks calls, that rate cannot be
/// measured directly. The last estimate is then kept, unless the throttled calls show a higher rate.
#[derive(Debug, Default)]
pub(super) struct OfferedLoad {
    current_estimate: WorkOverTime,
    /// The rate of the calls that started after the backlog began to block calls. It includes only the time
    /// that each call took to reach its quorum.
    throttled_estimate: WorkOverTime,
    last_call_end: Option<Instant>,
    /// When the first call of the current [round](Self::begins_round) ended.
    round_began: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
struct WorkOverTime {
    work: f64,
    seconds: f64,
    calls: f64,
}

#[expect(clippy::cast_precision_loss, reason = "a pace is an estimate")]
impl OfferedLoad {
    /// Records a call's `work` while the backlog is short. `call` spans the time from the call's start until
    /// its quorum.
    ///
    /// Only recent calls count, and idle time is excluded, so that a light load does not mask a heavy load
    /// that follows it.
    pub(super) fn record_call_without_idle_time(&mut self, work: usize, call: Range<Instant>) {
        let since = self.replace_last_call_end(&call).max(call.start);
        // An upload's first chunks are recorded with their time but zero work, because their work is recorded
        // later. Do not decay the estimate for them.
        if work > 0 {
            self.current_estimate.scale(SHORT_BACKLOG_DECAY);
        }
        self.current_estimate.add(work as f64, call.end - since);
        self.throttled_estimate = WorkOverTime::default();
    }

    /// Records a call while the backlog is long. The time between calls is included, because callers may be
    /// busy with other tasks between calls.
    pub(super) fn record_call_with_idle_time(
        &mut self,
        work: usize,
        call: Range<Instant>,
        backlog_limit: usize,
    ) {
        let since = self.replace_last_call_end(&call);
        if self.begins_round(&call) {
            self.current_estimate.decay_if_enough_samples(backlog_limit as f64, call.end - call.start);
        }
        self.current_estimate.add(work as f64, call.end - since);
    }

    /// Records a call that started after the node began to block calls.
    pub(super) fn record_throttled_call(&mut self, work: usize, call: Range<Instant>, backlog_limit: usize) {
        let since = self.replace_last_call_end(&call).max(call.start);
        let throttled = self.throttled_estimate;
        let current = self.current_estimate;
        let is_faster = MIN_SPEEDUP * throttled.seconds * current.work < current.seconds * throttled.work;

        if self.begins_round(&call)
            && self.throttled_estimate.decay_if_enough_samples(backlog_limit as f64, call.end - call.start)
            && is_faster
        {
            self.current_estimate = self.throttled_estimate;
        }
        self.throttled_estimate.add(work as f64, call.end - since);
    }

    /// Begins a new round if this is the first call that started after the current round began. Returns
    /// whether a new round began.
    ///
    /// Measurements decay only between rounds. When calls complete in waves, all of a wave's time is
    /// attributed to its first call. Decaying in the middle of a wave would therefore scale down all of the
    /// wave's time but only part of its work, and overestimate the rate.
    fn begins_round(&mut self, call: &Range<Instant>) -> bool {
        let begins = self.round_began.is_none_or(|began| call.start >= began);
        if begins {
            self.round_began = Some(call.end);
        }
        begins
    }

    /// Excludes the time since the last call from the estimate, because calls made during that time were not
    /// recorded.
    pub(super) fn ignore_time_since_last_call(&mut self) {
        self.last_call_end = None;
    }

    /// Stores the end of this call, and returns the end of the previous one. For the first call, returns its
    /// start.
    fn replace_last_call_end(&mut self, call: &Range<Instant>) -> Instant {
        self.last_call_end.replace(call.end).unwrap_or(call.start)
    }

    /// Returns how long callers need to produce `work`, or zero before the first sample.
    pub(super) fn time_to_produce(&self, work: usize) -> Duration {
        let WorkOverTime { work: measured, seconds, .. } = self.current_estimate;
        Duration::try_from_secs_f64(seconds * work as f64 / measured)
            .unwrap_or_default()
            .min(MAX_TIME_TO_PRODUCE)
    }
}

impl WorkOverTime {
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

    /// Halves the weight of the old measurements once there are enough of them, so that the estimate adapts
    /// to changes. Returns whether they were halved.
    fn decay_if_enough_samples(&mut self, backlog_limit: f64, latency: Duration) -> bool {
        let is_full = self.calls >= MIN_MEASURED_CALLS
            && self.work >= MIN_MEASURED_BACKLOGS * backlog_limit
            && self.seconds > MIN_MEASURED_LATENCIES * latency.as_secs_f64();
        if is_full {
            self.scale(0.5);
        }
        is_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_without_work_do_not_decay_the_estimate() {
        let mut pace = OfferedLoad::default();
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);

        pace.record_call_without_idle_time(1_000, start..start);
        for millis in 0..100 {
            pace.record_call_without_idle_time(0, at(millis)..at(millis + 1));
        }

        assert_eq!(pace.time_to_produce(1_000), Duration::from_millis(100));
    }
}
