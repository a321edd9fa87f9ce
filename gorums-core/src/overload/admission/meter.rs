//! Estimates how long requests wait in a queue that cannot be observed directly. This module is pure: callers
//! pass in the time.
//!
//! 1. **The wait** follows from Little's law: it is the number of unanswered requests divided by the answer
//!    rate, minus the *service time* (a request's latency without queueing).
//! 2. **An overload begins** when many requests miss their deadlines and answers are also slow, or when the
//!    wait grows to two timeouts. Until then there is no estimate, because a request may meet its deadline
//!    despite a long wait.
//! 3. **A correction factor** compensates for errors in the estimate. Missed deadlines raise the factor, and
//!    answers with time to spare lower it.
//! 4. **The overload ends** once the wait has stayed too short to cause rejections, or once no slow request
//!    has ended for as long. Otherwise, hung requests would look like a queue that never drains, and the
//!    estimate would reject the calls that could disprove it.
//!
//! A [latency target](crate::ServerBuilder::latency_target) replaces any longer timeout in all of these
//! steps. With a target, [slow failures](Sample::is_slow_failure) are not recorded.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::ErrorClass;
use crate::util::ordered::sort_by_key;

/// The moving averages span at least this many requests, so that a few unlucky ones do not start an overload.
const MIN_SAMPLES: f64 = 12.0;
/// The minimum time span of the moving averages, as a fraction of the request latency.
const MIN_AVERAGING_SPAN_IN_LATENCIES: f64 = 0.25;
/// The answer rate is averaged over a span this many times longer than the other averages, because any noise
/// in the rate directly distorts the estimated wait.
const RATE_AVERAGING_FACTOR: f64 = 2.0;
/// The service time (the latency without queueing) is the median of this many samples. A stall distorts at
/// most two of them.
const SERVICE_SAMPLES: usize = 5;
/// A latency below this fraction of the timeout is negligible. A cancellation this early does not indicate
/// overload, because another node may have answered the caller.
const SHORT_WAIT_SHARE: f64 = 1.0 / 8.0;
/// The fraction of requests that must miss their deadlines for misses to signal overload; a long backlog can
/// signal it too. Normal variation in handler time rarely causes so many misses.
const OVERLOAD_MISS_SHARE: f64 = 0.4;
/// Answers count as slow above this fraction of the callers' timeout. Long polls use half of their timeout on
/// average, and must not count as slow.
pub(crate) const SLOW_ANSWER_SHARE: f64 = 0.7;
/// The estimated wait, as a multiple of the timeout, above which a backlog signals overload. With such a
/// wait, requests would miss their deadlines even if the node became twice as fast.
const OVERLOAD_WAIT_IN_TIMEOUTS: f64 = 2.0;
/// The target latency under overload, as a fraction of the time that callers are willing to wait. It is just
/// above the fraction at which rejections begin.
const TARGET_LATENCY_SHARE: f64 = 0.75;
/// When the wait correction is adjusted, a missed deadline counts as a latency of this many timeouts. This
/// penalty raises the correction until few requests miss their deadlines.
const MISS_PENALTY_IN_TIMEOUTS: f64 = 3.0;
/// How strongly the wait correction factor is adjusted each time a whole queue's worth of requests has
/// finished. An adjustment takes effect only after the queue has turned over, so a higher value would cause
/// oscillation.
const WAIT_CORRECTION_RATE: f64 = 0.5;
/// The wait correction factor at the start of an overload. It is above 1 to err on the side of a short queue.
const INITIAL_WAIT_CORRECTION: f64 = 1.25;
/// The lowest wait correction factor. With a lower one, callers would admit calls whose measured wait exceeds
/// their timeout.
const MIN_WAIT_CORRECTION: f64 = 0.9;
/// The highest wait correction factor. It still allows a queueing delay of one fifth of the timeout, which
/// keeps the node busy even if requests continue to miss their deadlines.
const MAX_WAIT_CORRECTION: f64 = 4.0;
/// An estimated wait below this fraction of the timeout counts as short. A call is never rejected if the wait
/// for its quorum is this short.
const NO_REFUSAL_WAIT_SHARE: f64 = 0.35;
/// An overload ends once the wait has stayed below `NO_REFUSAL_WAIT_SHARE` for this multiple of the timeout.
/// A brief lull is not enough, because rejecting calls can itself keep the queue empty for up to one timeout.
const RECOVERY_TIME_IN_TIMEOUTS: f64 = 3.0;
/// Caps the recovery time for long timeouts, to meet the bound in G12. Recovery still takes at least one
/// timeout.
const MAX_RECOVERY_SECONDS: f64 = 15.0;
/// The sampling interval for fast requests that run one at a time. Measuring every request would add 6% to
/// the cost of an in-process call.
const LONE_REQUEST_SAMPLING_INTERVAL: Duration = Duration::from_millis(1);

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    InTime,
    /// The request was answered after its caller had stopped waiting.
    Late,
    /// The request expired or was cancelled without an answer.
    Missed,
}

/// The timing and outcome of one finished request, as input for the meter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) arrived: Instant,
    pub(crate) ended: Instant,
    pub(crate) deadline: Instant,
    /// How many other requests were unanswered when this one arrived, if known.
    ///
    /// This includes [stuck](crate::overload::queue) requests. This one may have waited behind them for the same
    /// lock, and that wait must not be mistaken for service time.
    pub(crate) requests_ahead: Option<usize>,
    pub(crate) outcome: Outcome,
}

impl Sample {
    /// Returns whether the request was answered within both its timeout and `target`.
    pub(crate) fn meets(self, target: Duration) -> bool {
        self.within(target).outcome == Outcome::InTime
    }

    /// Returns whether the request has missed only its latency target, with an `error` after which a failover asks
    /// the next node.
    ///
    /// Such a request is no evidence of a queue, because a broken node may take long to fail. If it counted, the
    /// failovers that begin at that node would be rejected, although the next node could serve them.
    pub(crate) fn is_slow_failure(self, error: Option<ErrorClass>, target: Option<Duration>) -> bool {
        error.is_some_and(|class| class != ErrorClass::Permanent)
            && self.outcome == Outcome::InTime
            && target.is_some_and(|target| !self.meets(target))
    }

    /// Returns the sample as it would be if the request's timeout had been at most `target`.
    fn within(mut self, target: Duration) -> Self {
        if let Some(due) = self.arrived.checked_add(target).filter(|due| *due < self.deadline) {
            self.deadline = due;
            if self.outcome == Outcome::InTime && self.ended >= due {
                self.outcome = Outcome::Late;
            }
        }
        self
    }
}

/// How long a new request would wait in an overloaded queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Estimate {
    pub(crate) queue_delay: Duration,
    /// The wait, multiplied by the correction factor and scaled for callers that give up early. Callers
    /// compare this value with their timeout.
    pub(crate) wait_for_admission: Duration,
    /// How long the callers are willing to wait.
    pub(crate) effective_timeout: Duration,
}

/// Detects overload and estimates the queueing delay from finished requests. Times of type `f64` are in
/// seconds.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    last_request_end: Option<Instant>,
    last_answer_at: Option<Instant>,
    /// The end time of the last measured request, if it was answered quickly and without overload. Further
    /// answers with the same end time skip the update of the averages.
    last_quick_answer_at: Option<Instant>,
    /// The number of recent answers. With `recent_busy_seconds`, it gives the answer rate. Both decay
    /// exponentially.
    recent_answers: f64,
    recent_busy_seconds: f64,
    /// The number of recent requests, of which `recent_misses` were not answered in time. Both decay
    /// exponentially.
    recent_requests: f64,
    recent_misses: f64,
    /// The moving average of the latency of answered requests, in seconds.
    latency: f64,
    /// The timeout of the latest request, in seconds. Under overload, only requests that miss their deadline
    /// or take longer than this value update it.
    timeout: f64,
    /// The caller's own timeout for the latest request with a latency target.
    timeout_without_target: f64,
    /// The moving average of the calls' [own wait](Self::record_own_wait).
    own_wait: f64,
    /// The fraction of the timeout that is still left when callers give up.
    unused_timeout_share: f64,
    /// A ring buffer with the latencies of recent requests that did not have to queue. `service_sample_count`
    /// counts all samples so far.
    service_times: [f64; SERVICE_SAMPLES],
    service_sample_count: usize,
    /// When the fraction of missed deadlines reached `OVERLOAD_MISS_SHARE`, or `None` while it is lower.
    many_misses_since: Option<Instant>,
    /// Present while the estimated wait is above the timeout.
    backlog: Option<Backlog>,
    overload: Option<Overload>,
}

/// Many unanswered requests, which are either queueing or running concurrently.
#[derive(Debug)]
struct Backlog {
    /// The latency at the moment when the estimated wait rose above the timeout.
    initial_latency: f64,
    /// How much of the latency's rise since then can be due to queueing. A queue's delay grows by at most one
    /// second per second, so a sudden jump comes from requests that are slow by themselves.
    queueing_rise: f64,
}

#[derive(Debug)]
struct Overload {
    began: Instant,
    wait_correction_factor: f64,
    /// The last time that the estimated queueing delay was long enough to cause rejections.
    last_long_wait_at: Instant,
    /// The last time that a request ended with a latency that was not negligible.
    last_slow_end_at: Instant,
}

impl Meter {
    pub(crate) fn is_overloaded(&self) -> bool {
        self.overload.is_some()
    }

    /// Records a finished request. `unanswered` is the number of requests that are still outstanding.
    #[inline]
    pub(crate) fn record(&mut self, sample: &Sample, latency_target: Option<Duration>, unanswered: usize) {
        if let Some(target) = latency_target {
            return self.record_with_target(sample, target, unanswered);
        }

        // Fast path: replies in the same batch share an arrival time. If the first one was quick, just count
        // the others and skip the costly update of the averages.
        if sample.outcome == Outcome::InTime && self.last_quick_answer_at == Some(sample.ended) {
            self.recent_answers += 1.0;
            self.recent_requests += 1.0;
        } else if !self.is_redundant(sample, unanswered) {
            self.update_averages_and_overload(sample, unanswered);
        }
    }

    #[inline(never)]
    fn record_with_target(&mut self, sample: &Sample, target: Duration, unanswered: usize) {
        self.timeout_without_target = (sample.deadline - sample.arrived).as_secs_f64();
        self.record(&sample.within(target), None, unanswered);
    }

    /// Records how long a call with a latency target had waited for other nodes before it asked the one that
    /// answered.
    ///
    /// Calls count as unanswered during that wait. They are on their way to the queue, so counting them shows
    /// an overload before the node can report it. A new call will wait just as long, while the node keeps
    /// answering, so that time is deducted from the estimate.
    pub(crate) fn record_own_wait(&mut self, wait: Duration) {
        self.own_wait += (wait.as_secs_f64() - self.own_wait) / MIN_SAMPLES;
    }

    pub(crate) fn own_wait(&self) -> Duration {
        Duration::try_from_secs_f64(self.own_wait).unwrap_or_default()
    }

    /// Returns whether a sample adds no information, because its request ran alone and was answered just
    /// after another quick answer.
    fn is_redundant(&self, sample: &Sample, unanswered: usize) -> bool {
        sample.outcome == Outcome::InTime
            && sample.requests_ahead == Some(0)
            && unanswered == 0
            && self.service_sample_count >= SERVICE_SAMPLES
            && self
                .last_quick_answer_at
                .is_some_and(|last| sample.ended < last + LONE_REQUEST_SAMPLING_INTERVAL)
    }

    /// Estimates how long a new request would wait behind `unanswered` others. Returns `None` if there is no
    /// overload, or if the overload has just ended.
    pub(crate) fn estimate(&mut self, unanswered: usize, now: Instant) -> Option<Estimate> {
        let wait = self.is_overloaded().then(|| self.queue_delay_seconds(unanswered))?;
        let overload = self.overload.as_mut()?;
        let corrected = overload.wait_correction_factor * wait / (1.0 - self.unused_timeout_share);

        if corrected > NO_REFUSAL_WAIT_SHARE * self.timeout {
            overload.last_long_wait_at = now;
        }

        // A call reaches the queue only after its own wait, so a lull in the queue lasts that much longer.
        let lull = self.timeout + self.own_wait;
        let recovery_time = (RECOVERY_TIME_IN_TIMEOUTS * lull).min(MAX_RECOVERY_SECONDS).max(lull);
        let has_drained = (now - overload.last_long_wait_at).as_secs_f64() > recovery_time;
        // A request that misses its target still runs, so it counts as hung only after its real timeout.
        let are_requests_hung =
            (now - overload.last_slow_end_at).as_secs_f64() > recovery_time.max(self.timeout_without_target);
        if has_drained || are_requests_hung {
            tracing::debug!(wait, self.timeout, "overload ended");
            self.overload = None;
            self.many_misses_since = None;
            self.backlog = None;
            return None;
        }

        let to_duration = |seconds: f64| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        Some(Estimate {
            queue_delay: to_duration(wait),
            wait_for_admission: to_duration(corrected),
            effective_timeout: to_duration(self.effective_timeout()),
        })
    }

    fn update_averages_and_overload(&mut self, sample: &Sample, unanswered: usize) {
        let Sample { arrived, ended, deadline, outcome, .. } = *sample;
        let latency = (ended - arrived).as_secs_f64();
        let is_miss = outcome != Outcome::InTime;
        let timeout = (deadline - arrived).as_secs_f64().max(f64::EPSILON);
        let used_share = (latency / timeout).min(1.0);
        let is_quick = used_share < SHORT_WAIT_SHARE;
        let is_early_cancellation = is_miss && is_quick;

        self.last_quick_answer_at = (is_quick && !is_miss && !self.is_overloaded()).then_some(ended);
        if !self.is_overloaded() || is_miss && !is_early_cancellation || latency > self.timeout {
            self.timeout = timeout;
        }

        let seconds_since = |time: Option<Instant>| time.map_or(latency, |time| (ended - time).as_secs_f64());
        let elapsed = seconds_since(self.last_request_end);
        if outcome != Outcome::Missed {
            // The previous request was usually answered, so reuse `elapsed` and avoid a costly `Instant`
            // subtraction.
            let was_answered = self.last_answer_at == self.last_request_end;
            let since_answer = if was_answered { elapsed } else { seconds_since(self.last_answer_at) };
            self.record_answer(sample, latency, since_answer);
        }
        if is_early_cancellation {
            return;
        }

        // An early miss shows that callers give up sooner than assumed, and a late success shows that they
        // wait longer. A late miss is inconclusive, because the handler may have ignored the cancellation.
        let is_later_than_assumed = used_share > 1.0 - self.unused_timeout_share;
        if is_miss != is_later_than_assumed {
            self.unused_timeout_share += (1.0 - used_share - self.unused_timeout_share) / MIN_SAMPLES;
        }

        self.last_request_end = Some(ended);
        let kept = 1.0 - self.sample_weight(elapsed, latency);
        self.recent_requests = kept * self.recent_requests + 1.0;
        self.recent_misses = kept * self.recent_misses + f64::from(is_miss);

        if let Some(overload) = &mut self.overload {
            if latency > SHORT_WAIT_SHARE * self.timeout {
                overload.last_slow_end_at = ended;
            }
            self.adjust_wait_correction(sample, latency, unanswered);
        } else if self.detect_overload_from_backlog(sample, latency, elapsed, unanswered)
            || self.detect_overload_from_misses(sample, latency, unanswered)
        {
            tracing::debug!(
                unanswered,
                self.misses = self.recent_misses,
                self.latency,
                self.timeout,
                "overload detected"
            );
            self.overload = Some(Overload {
                began: ended,
                wait_correction_factor: INITIAL_WAIT_CORRECTION,
                last_long_wait_at: ended,
                last_slow_end_at: ended,
            });
        }
    }

    fn record_answer(
        &mut self,
        &Sample { arrived, ended, requests_ahead: ahead, .. }: &Sample,
        latency: f64,
        seconds_since_last_answer: f64,
    ) {
        self.last_answer_at = Some(ended);

        // Count only time in which the queue was busy: leave out the time before this request arrived, and
        // cap a stall at one timeout.
        let busy_time = seconds_since_last_answer.min(latency).min(self.timeout);
        let weight = self.sample_weight(busy_time, latency);
        let kept = 1.0 - weight / RATE_AVERAGING_FACTOR;
        self.recent_answers = kept * self.recent_answers + 1.0;
        self.recent_busy_seconds = kept * self.recent_busy_seconds + busy_time;
        self.latency += weight.max(1.0 / self.recent_answers) * (latency - self.latency);

        if ahead.is_some_and(|ahead| self.is_service_time_sample(ahead, arrived)) {
            self.service_times[self.service_sample_count % SERVICE_SAMPLES] = latency;
            self.service_sample_count = self.service_sample_count.wrapping_add(1);
        } else {
            // A busy queue may never yield another sample of the service time. Cap the old samples at the
            // current latency, in case the handlers have become faster.
            for time in &mut self.service_times {
                *time = time.min(self.latency);
            }
        }
    }

    /// Returns whether the latency of a request that arrived behind `requests_ahead` others approximates the
    /// service time. This is assumed if the queue was nearly empty, if there are too few samples so far, or
    /// if the queue was as short as admission control can make it.
    fn is_service_time_sample(&self, requests_ahead: usize, arrived: Instant) -> bool {
        let is_throttled = self.overload.as_ref().is_some_and(|overload| arrived >= overload.began);
        requests_ahead <= 1
            || self.service_sample_count < SERVICE_SAMPLES
            || is_throttled
                && MAX_WAIT_CORRECTION * self.seconds_to_answer(requests_ahead) < self.effective_timeout()
    }

    /// Returns the weight of a new sample in the moving averages. `elapsed` is the time since the previous
    /// sample, in seconds.
    fn sample_weight(&self, elapsed: f64, latency: f64) -> f64 {
        (elapsed / (MIN_AVERAGING_SPAN_IN_LATENCIES * self.latency.max(latency))).min(1.0 / MIN_SAMPLES)
    }

    /// Returns how long callers wait before they give up.
    fn effective_timeout(&self) -> f64 {
        self.timeout * (1.0 - self.unused_timeout_share)
    }

    fn service_time_seconds(&self) -> f64 {
        let mut sorted = self.service_times;
        // Non-negative floats have the same order as their bit patterns.
        sort_by_key(&mut sorted, |seconds| seconds.to_bits());
        sorted[SERVICE_SAMPLES / 2].min(self.latency)
    }

    /// Returns the time needed to answer `requests` requests at the current answer rate.
    fn seconds_to_answer(&self, requests: usize) -> f64 {
        count_as_f64(requests) * self.recent_busy_seconds / self.recent_answers.max(1.0)
    }

    fn queue_delay_seconds(&self, unanswered: usize) -> f64 {
        (self.seconds_to_answer(unanswered) - self.own_wait - self.service_time_seconds()).max(0.0)
    }

    fn has_many_misses(&self) -> bool {
        self.recent_misses >= OVERLOAD_MISS_SHARE * self.recent_requests.max(MIN_SAMPLES)
    }

    /// Detects overload from missed deadlines: returns true if many requests miss them and answers are slow.
    /// Stalls and long polls also cause misses, but their answers are quick.
    fn detect_overload_from_misses(&mut self, sample: &Sample, latency: f64, unanswered: usize) -> bool {
        if !self.has_many_misses() || unanswered == 0 {
            self.many_misses_since = None;
            return false;
        }

        let misses_since = *self.many_misses_since.get_or_insert(sample.ended);
        let lasted = (sample.ended - misses_since).as_secs_f64();
        let answer_latency = match sample.outcome {
            Outcome::InTime => return false,
            Outcome::Late => latency,
            Outcome::Missed => self.latency,
        };

        // Require the high miss rate to persist, because calls that are cancelled together cause a brief
        // spike.
        lasted > SHORT_WAIT_SHARE * self.effective_timeout()
            && answer_latency > SLOW_ANSWER_SHARE * self.effective_timeout()
            && self.latency - self.service_time_seconds() > SHORT_WAIT_SHARE * self.timeout
    }

    /// Detects overload early: returns true if the estimated wait far exceeds the timeout and latency is
    /// rising. The latency check rules out a node that is merely running many handlers concurrently, which
    /// does not raise latency gradually. `elapsed` is the time since the previous sample.
    fn detect_overload_from_backlog(
        &mut self,
        sample: &Sample,
        latency: f64,
        elapsed: f64,
        unanswered: usize,
    ) -> bool {
        let wait = self.seconds_to_answer(unanswered) - self.own_wait;
        if wait < self.timeout || self.has_many_misses() {
            self.backlog = None;
            return false;
        }

        let initial_latency = self.latency.max(latency);
        let backlog = self.backlog.get_or_insert(Backlog { initial_latency, queueing_rise: 0.0 });
        let rise = (self.latency - backlog.initial_latency).max(0.0);
        backlog.queueing_rise = rise.min(backlog.queueing_rise + elapsed);

        sample.outcome == Outcome::InTime
            && wait > OVERLOAD_WAIT_IN_TIMEOUTS * self.timeout
            && backlog.queueing_rise > SHORT_WAIT_SHARE * self.timeout
    }

    fn adjust_wait_correction(&mut self, sample: &Sample, latency: f64, unanswered: usize) {
        let patience = self.effective_timeout();
        let wait = self.queue_delay_seconds(unanswered);

        // Ignore requests that arrived before the overload began, because the wait correction had no effect
        // on their admission.
        let Some(overload) = self.overload.as_mut().filter(|overload| sample.arrived >= overload.began)
        else {
            return;
        };

        let latency_share =
            if sample.outcome == Outcome::InTime { latency / patience } else { MISS_PENALTY_IN_TIMEOUTS };
        let error = latency_share - TARGET_LATENCY_SHARE;

        // A slow answer always raises the wait correction. A fast answer lowers it only if the request had to
        // queue and was predicted to be slow.
        if error > 0.0
            || latency_share > SHORT_WAIT_SHARE
                && overload.wait_correction_factor * wait > SLOW_ANSWER_SHARE * patience
        {
            let queue_len = count_as_f64(unanswered.max(sample.requests_ahead.unwrap_or(0))).max(MIN_SAMPLES);
            let adjustment = (WAIT_CORRECTION_RATE * error / queue_len).exp();
            overload.wait_correction_factor = (overload.wait_correction_factor * adjustment)
                .clamp(MIN_WAIT_CORRECTION, MAX_WAIT_CORRECTION);
        }
    }
}

fn count_as_f64(requests: usize) -> f64 {
    f64::from(u32::try_from(requests).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
