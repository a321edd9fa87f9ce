//! Measures how long requests wait in a queue that cannot be seen directly. Pure: the time is passed in.
//!
//! 1. **The wait** follows from Little's law: the unanswered requests divided by the rate of answers, less the *service time*
//!    that a request takes alone.
//! 2. **An overload begins** when most requests miss their deadlines while the answers are slow, too, or when the wait grows
//!    to two timeouts. Until then there is no estimate, because a long wait may still fit its deadline.
//! 3. **A gain corrects the wait** for whatever the law gets wrong. Missed deadlines raise it, and answers with time to spare
//!    lower it.
//! 4. **The overload ends** when the wait has stayed too short for refusals.

use std::time::Duration;

use tokio::time::Instant;

/// The moving averages span at least this many requests, so that a few unlucky ones do not start an overload.
const MIN_SAMPLES: f64 = 12.0;
/// They also span this share of the latency. Misses have to go on for as long, because those of a stall come all at once.
const AVERAGING_SHARE: f64 = 0.25;
/// The rate of answers is averaged this many times as long, because its error goes straight into the wait.
const RATE_AVERAGING_FACTOR: f64 = 2.0;
/// The service time is the median of this many requests that arrived alone. A stall spoils at most two.
const SERVICE_SAMPLES: usize = 5;
/// A shorter share of the timeout is no wait to speak of. A caller that gives up so soon has had its answer elsewhere, say.
const SHORT_WAIT_SHARE: f64 = 1.0 / 8.0;
/// Answers are slow if they take this share of the callers' patience. Long polls that succeed average a half.
const SLOW_ANSWER_SHARE: f64 = 0.7;
/// A wait of this many timeouts makes misses certain, even if the capacity should double.
const HOPELESS_WAIT: f64 = 2.0;
/// The gain steers answers towards this share of the callers' patience: just above the share at which refusals begin.
const TARGET_LATENCY_SHARE: f64 = 0.75;
/// For the gain, a miss counts as an answer that took this many timeouts. So the gain rises until few requests miss.
const MISS_LATENCY: f64 = 3.0;
/// How fast the gain follows, per pass through the queue. Its effect shows one pass later, so a faster gain would oscillate.
const GAIN_SPEED: f64 = 0.5;
/// The gain at the start of an overload. It errs on the side of a short queue.
const FIRST_GAIN: f64 = 1.25;
/// With a lower gain, callers would admit calls whose measured wait is longer than their timeout.
const MIN_GAIN: f64 = 0.9;
/// The highest gain leaves a queue of a fifth of the timeout, so that workers stay busy even if misses go on.
const MAX_GAIN: f64 = 4.0;
/// No call is refused while the corrected wait of its quorum is below this share of its timeout, however slow other nodes are.
const CALM_WAIT_SHARE: f64 = 0.35;
/// An overload ends after this many timeouts with such a wait. Refusals can empty a queue for up to one.
const CALM_TIMEOUTS: f64 = 3.0;

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    InTime,
    /// The work was done, but nobody waited for it any more.
    Late,
    /// It expired or was cancelled without an answer.
    Missed,
}

/// A request that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) arrived: Instant,
    pub(crate) ended: Instant,
    pub(crate) deadline: Instant,
    /// How many others were unanswered when it arrived, if that is known.
    pub(crate) ahead: Option<usize>,
    pub(crate) outcome: Outcome,
}

/// How long a new request would wait in an overloaded queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Estimate {
    pub(crate) wait: Duration,
    /// The wait with the gain applied. Callers compare it with their timeout.
    pub(crate) corrected: Duration,
    /// How long the callers are willing to wait.
    pub(crate) timeout: Duration,
}

/// All times are in seconds.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    last_end: Option<Instant>,
    last_answer: Option<Instant>,
    /// Set if the last request that was timed had no wait to speak of, and there is no overload.
    last_quick_answer: Option<Instant>,
    /// Recent answers, and the time that the queue needed for them. Both fade.
    answers: f64,
    busy_time: f64,
    /// Recent requests, and those of them that got no answer in time. Both fade.
    requests: f64,
    misses: f64,
    /// The moving average over the answers.
    latency: f64,
    /// The timeout of the last request. Under overload, requests with time to spare leave it alone.
    timeout: f64,
    /// The share of their timeout that callers leave unused when they give up.
    impatience: f64,
    /// The latencies of the last requests that arrived alone, and how many there have been.
    service_times: [f64; SERVICE_SAMPLES],
    service_samples: usize,
    /// Since when most requests have missed their deadlines.
    missing_since: Option<Instant>,
    /// Set while the wait is longer than the timeout: the latency at the start of that time.
    latency_before_backlog: Option<f64>,
    overload: Option<Overload>,
}

#[derive(Debug)]
struct Overload {
    began: Instant,
    gain: f64,
    /// When the corrected wait was last long enough for refusals.
    last_long_wait: Instant,
}

impl Meter {
    #[inline]
    pub(crate) fn is_overloaded(&self) -> bool {
        self.overload.is_some()
    }

    /// Records a request that has ended while `unanswered` others remain.
    #[inline]
    pub(crate) fn record(&mut self, sample: &Sample, unanswered: usize) {
        // Replies arrive in batches. If the first of a batch was quick, it is enough to count the others.
        if sample.outcome == Outcome::InTime && self.last_quick_answer == Some(sample.ended) {
            (self.answers, self.requests) = (self.answers + 1.0, self.requests + 1.0);
        } else {
            self.record_timed(sample, unanswered);
        }
    }

    /// Estimates how long a new request would wait behind `unanswered` others. Returns `None` if there is no overload, or if
    /// it ends now.
    pub(crate) fn estimate(&mut self, unanswered: usize, now: Instant) -> Option<Estimate> {
        let wait = self.is_overloaded().then(|| self.wait(unanswered))?;
        let overload = self.overload.as_mut()?;
        let corrected = overload.gain * wait / (1.0 - self.impatience);
        if corrected > CALM_WAIT_SHARE * self.timeout {
            overload.last_long_wait = now;
        } else if (now - overload.last_long_wait).as_secs_f64() > CALM_TIMEOUTS * self.timeout {
            tracing::debug!(wait, self.timeout, "an overload is over");
            (self.overload, self.missing_since, self.latency_before_backlog) = (None, None, None);
            return None;
        }
        let [wait, corrected, timeout] = [wait, corrected, self.patience()]
            .map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
        Some(Estimate { wait, corrected, timeout })
    }

    fn record_timed(&mut self, sample: &Sample, unanswered: usize) {
        let Sample { arrived, ended, deadline, outcome, .. } = *sample;
        let (latency, is_miss) = ((ended - arrived).as_secs_f64(), outcome != Outcome::InTime);
        let timeout = (deadline - arrived).as_secs_f64().max(f64::EPSILON);
        let used_share = (latency / timeout).min(1.0);
        let is_quick = used_share < SHORT_WAIT_SHARE;
        let is_early_cancellation = is_miss && is_quick;
        self.last_quick_answer = (is_quick && !is_miss && !self.is_overloaded()).then_some(ended);
        if !self.is_overloaded() || is_miss && !is_early_cancellation || latency > self.timeout {
            self.timeout = timeout;
        }
        if outcome != Outcome::Missed {
            self.record_answer(sample, latency);
        }
        if is_early_cancellation {
            return;
        }
        if is_miss || used_share > 1.0 - self.impatience {
            self.impatience += (1.0 - used_share - self.impatience) / MIN_SAMPLES;
        }
        let elapsed = (ended - self.last_end.replace(ended).unwrap_or(arrived)).as_secs_f64();
        let kept = 1.0 - self.weight(elapsed, latency);
        (self.requests, self.misses) = (kept * self.requests + 1.0, kept * self.misses + f64::from(is_miss));
        if self.is_overloaded() {
            self.adjust_gain(sample, latency, unanswered);
        } else if self.check_backlog(sample, latency, unanswered)
            || self.check_misses(sample, latency, unanswered)
        {
            tracing::debug!(unanswered, self.misses, self.latency, self.timeout, "an overload begins");
            self.overload = Some(Overload { began: ended, gain: FIRST_GAIN, last_long_wait: ended });
        }
    }

    fn record_answer(&mut self, &Sample { arrived, ended, ahead, .. }: &Sample, latency: f64) {
        // Before this request arrived, the queue may have been idle. A pause of more than a timeout was a stall.
        let busy_since = self.last_answer.replace(ended).map_or(arrived, |last| last.max(arrived));
        let busy_time = (ended - busy_since).as_secs_f64().min(self.timeout);
        let weight = self.weight(busy_time, latency);
        let kept = 1.0 - weight / RATE_AVERAGING_FACTOR;
        (self.answers, self.busy_time) = (kept * self.answers + 1.0, kept * self.busy_time + busy_time);
        self.latency += weight.max(1.0 / self.answers) * (latency - self.latency);
        if ahead.is_some_and(|ahead| self.counts_as_alone(ahead, arrived)) {
            self.service_times[self.service_samples % SERVICE_SAMPLES] = latency;
            self.service_samples = self.service_samples.wrapping_add(1);
        } else {
            // A busy queue may never be empty again, so follow handlers that have become quicker.
            self.service_times = self.service_times.map(|time| time.min(self.latency));
        }
    }

    /// Whether a request that found `ahead` others shows the service time. The first answers of all do, and so do those
    /// behind the shortest queue that refusals can achieve.
    fn counts_as_alone(&self, ahead: usize, arrived: Instant) -> bool {
        let is_throttled = self.overload.as_ref().is_some_and(|overload| arrived >= overload.began);
        ahead <= 1
            || self.service_samples < SERVICE_SAMPLES
            || is_throttled && MAX_GAIN * self.time_to_answer(ahead) < self.patience()
    }

    /// The weight in a moving average of a request that ended `elapsed` after the one before it.
    fn weight(&self, elapsed: f64, latency: f64) -> f64 {
        (elapsed / (AVERAGING_SHARE * self.latency.max(latency))).min(1.0 / MIN_SAMPLES)
    }

    /// How long callers wait before they give up.
    fn patience(&self) -> f64 {
        self.timeout * (1.0 - self.impatience)
    }

    fn service_time(&self) -> f64 {
        let mut sorted = self.service_times;
        sorted.sort_unstable_by(f64::total_cmp);
        sorted[SERVICE_SAMPLES / 2].min(self.latency)
    }

    /// The time that `requests` take at the current rate of answers.
    fn time_to_answer(&self, requests: usize) -> f64 {
        count(requests) * self.busy_time / self.answers.max(1.0)
    }

    fn wait(&self, unanswered: usize) -> f64 {
        (self.time_to_answer(unanswered) - self.service_time()).max(0.0)
    }

    /// Whether answers take noticeably longer than `latency`.
    fn is_slower_than(&self, latency: f64) -> bool {
        self.latency - latency > SHORT_WAIT_SHARE * self.timeout
    }

    /// Returns whether most requests are lost in a queue. Stalls and long polls lose requests, too, but their answers are quick.
    fn check_misses(&mut self, sample: &Sample, latency: f64, unanswered: usize) -> bool {
        if 2.0 * self.misses < self.requests.max(MIN_SAMPLES) || unanswered == 0 {
            self.missing_since = None;
            return false;
        }
        let lasted = (sample.ended - *self.missing_since.get_or_insert(sample.ended)).as_secs_f64();
        let answer_latency = match sample.outcome {
            Outcome::InTime => return false,
            Outcome::Late => latency,
            Outcome::Missed => self.latency,
        };
        lasted > AVERAGING_SHARE * self.patience()
            && answer_latency > SLOW_ANSWER_SHARE * self.patience()
            && self.is_slower_than(self.service_time())
    }

    /// Returns whether the wait is hopeless, and answers confirm it by getting slower. Handlers that run side by side do not.
    fn check_backlog(&mut self, sample: &Sample, latency: f64, unanswered: usize) -> bool {
        let wait = self.time_to_answer(unanswered);
        if wait < self.timeout {
            self.latency_before_backlog = None;
            return false;
        }
        let before = *self.latency_before_backlog.get_or_insert(self.latency.max(latency));
        // Once answers are slow, misses will soon tell for certain.
        let is_early =
            sample.outcome == Outcome::InTime && self.latency.max(latency) < SLOW_ANSWER_SHARE * self.timeout;
        is_early && wait > HOPELESS_WAIT * self.timeout && self.is_slower_than(before)
    }

    fn adjust_gain(&mut self, sample: &Sample, latency: f64, unanswered: usize) {
        let (patience, wait) = (self.patience(), self.wait(unanswered));
        // Requests from before the overload say nothing about the gain.
        let Some(overload) = self.overload.as_mut().filter(|overload| sample.arrived >= overload.began)
        else {
            return;
        };
        let latency_share = if sample.outcome == Outcome::InTime { latency / patience } else { MISS_LATENCY };
        let error = latency_share - TARGET_LATENCY_SHARE;
        // An early answer shows that the gain is too high only if it has been in the queue, and was expected to be slow.
        if error > 0.0
            || latency_share > SHORT_WAIT_SHARE && overload.gain * wait > SLOW_ANSWER_SHARE * patience
        {
            let queue_len = count(unanswered.max(sample.ahead.unwrap_or(0))).max(MIN_SAMPLES);
            overload.gain =
                (overload.gain * (GAIN_SPEED * error / queue_len).exp()).clamp(MIN_GAIN, MAX_GAIN);
        }
    }
}

fn count(requests: usize) -> f64 {
    f64::from(u32::try_from(requests).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
