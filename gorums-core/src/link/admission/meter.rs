//! Measures how long requests wait in a queue that cannot be seen directly. Pure: the time is passed in.
//!
//! By Little's law, a new request takes as long as the unanswered ones divided by the rate of answers. Its *wait* is that
//! time less the time that a request takes alone.
//!
//! A long wait is not yet overload: a burst may fit its deadline. So a meter gives no estimate until requests are lost in a
//! queue, which it knows by two signs:
//!
//! - Most requests miss their deadlines, and the last answers were nearly too late as well. After a stall, or with long
//!   polls, the last answers were quick.
//! - Or answers come later and later, and the wait is so long that the misses are certain.
//!
//! From then on, it multiplies the wait by a *gain*. The gain rises while requests still miss, and falls while answers are
//! well in time. That corrects whatever the estimate gets wrong. The overload is over once the wait has stayed short.

use std::time::Duration;

use tokio::time::Instant;

/// Rounds of measurement in a timeout, if they have enough samples. No round is longer than a timeout.
const ROUNDS_PER_TIMEOUT: f64 = 16.0;
/// With fewer samples, the share of misses in a round is mostly chance.
const MIN_SAMPLES_PER_ROUND: u32 = 8;
/// A round needs this many missed deadlines to count as a sign of overload.
const MIN_MISSES: u32 = 3;
/// Consecutive rounds with a sign of overload. A stall, or many calls that are cancelled together, can mark two.
const ROUNDS_OF_EVIDENCE: u32 = 3;
/// With answers that take this many timeouts, one round is enough: handlers do expired work, and their backlog grows fast.
const EXPIRED_WORK_LATENCY_FACTOR: f64 = 1.25;
/// A caller that gives up before this share of its timeout has not lost patience. It had its answer from another node, say.
const MIN_PATIENCE_SHARE: f64 = 1.0 / 8.0;
/// Misses are a sign of a queue only if answers take this many times the service time. A handler that waits until it is
/// cancelled takes as long alone as among others.
const QUEUED_LATENCY_FACTOR: f64 = 1.25;
/// The same for callers that give up before their deadline, which they also do for other reasons.
const IMPATIENT_QUEUED_LATENCY_FACTOR: f64 = 2.0;
/// The weight of a new answer in the moving average of latency. It is small, so that a few slow long polls do not push the
/// average above [`NEARLY_LATE_SHARE`].
const LATENCY_WEIGHT: f64 = 1.0 / 16.0;
/// The weight of a late answer in that average. It is larger, so that overload shows quickly even for a rarely called method.
const LATE_WEIGHT: f64 = 1.0 / 4.0;
/// The share of the timeout from which answers count as nearly too late. Long polls that succeed average a half.
const NEARLY_LATE_SHARE: f64 = 0.7;
/// The rise of the latency, per unit of time, that shows a growing queue: that of 2.5 times the capacity. Handlers that
/// merely vary in length give at most a half.
const GROWING_QUEUE_LATENCY_SLOPE: f64 = 0.6;
/// The wait, in timeouts, at which misses are certain. It leaves room for a capacity that doubles.
const TIMEOUTS_OF_WAIT_TO_MISS: f64 = 2.0;
/// The gain at the start of an overload. It errs on the side of a short queue.
const FIRST_GAIN: f64 = 1.25;
/// The highest gain. It covers the least patient callers even if the estimated wait is only half of the real one.
const MAX_GAIN: f64 = 2.0 / MIN_PATIENCE_SHARE;
/// The share of misses at which the gain rises.
const MISS_SHARE_TO_RAISE_GAIN: f64 = 1.0 / 8.0;
/// The gain falls while the share of misses, and the latency as a share of the timeout, are below these.
const TOLERATED_MISS_SHARE: f64 = 1.0 / 32.0;
const TOLERATED_LATENCY: f64 = 0.8;
/// What is left of the gain after it has fallen for a timeout. Its effect shows a timeout later, so the step has to fit
/// between [`TOLERATED_LATENCY`] and the deadline.
const GAIN_DECAY: f64 = 0.93;
/// A gain that was raised has overshot if the latency is below this share of the timeout.
const OVERSHOT_LATENCY_SHARE: f64 = 1.0 / 3.0;
/// What is left of a gain after a timeout if it is clearly too high.
const FAST_GAIN_DECAY: f64 = 0.25;
/// The rate of answers fades within this share of a timeout. After a backlog, it has to catch up with the capacity.
const ANSWER_RATE_DECAY_TIME: f64 = 0.5;
/// A wait below this share of the timeout is short: refusing calls could not shorten it much.
const SHORT_WAIT_SHARE: f64 = 1.0 / 8.0;
/// The overload is over when the wait has been short for this many timeouts. Refusals can empty a queue for up to one.
const CALM_TIMEOUTS_TO_END_OVERLOAD: f64 = 3.0;
/// A request that finds at most this many others is taken to have waited for none of them.
const MAX_AHEAD_WHEN_ALONE: usize = 1;
/// The service time is the median of this many samples. A stall spoils at most two.
const SERVICE_SAMPLES: usize = 5;
/// The wait has to fit into the timeout beside the service time, which counts for at most this share of it.
const MAX_SERVICE_SHARE: f64 = 0.5;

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
    /// The wait with the gain applied: what callers compare with the time that they have.
    pub(crate) corrected: Duration,
    /// How long the callers are willing to wait.
    pub(crate) timeout: Duration,
}

/// All times are in seconds.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    round: Option<Round>,
    /// The answers of earlier rounds and the length of these rounds. Both fade with time.
    answers: f64,
    seconds: f64,
    /// The moving average over the last answers.
    latency: f64,
    /// The latencies of the last requests that arrived alone, oldest first.
    service_times: [f64; SERVICE_SAMPLES],
    /// How many of these are known. The first answers of all count, too: nothing was ahead of them for long.
    service_samples: usize,
    /// After how long the last miss was given up. Without an overload, each round begins with the timeout of a request.
    timeout: f64,
    /// How many times longer the last miss was allowed to take: callers may give up before their deadline.
    deadline_to_patience_ratio: f64,
    /// Consecutive rounds in which requests were lost in a queue, and in which the latency rose as in one.
    rounds_with_queue_losses: u32,
    rounds_of_rising_latency: u32,
    overload: Option<Overload>,
}

#[derive(Debug)]
struct Round {
    began: Instant,
    /// The average latency at that time.
    first_latency: f64,
    /// The round does not end before this time.
    earliest_end: Instant,
    last_answer: Instant,
    /// The shortest latency of an answer.
    shortest_latency: f64,
    answers: u32,
    in_time: u32,
    misses: u32,
}

#[derive(Debug)]
struct Overload {
    gain: f64,
    first_gain: f64,
    /// Requests that arrived before this say nothing about the current gain.
    gain_raised_at: Instant,
    last_long_wait: Instant,
}

impl Meter {
    #[inline]
    pub(crate) fn is_overloaded(&self) -> bool {
        self.overload.is_some()
    }

    /// Records a request that has ended, while so many others are `unanswered`.
    #[inline]
    pub(crate) fn record(&mut self, sample: &Sample, unanswered: usize) {
        let Sample { arrived, ended, ahead, outcome, .. } = *sample;
        let round = match &mut self.round {
            Some(round) => round,
            None => self.begin_round(sample, arrived),
        };
        if outcome != Outcome::Missed {
            let latency = (ended - arrived).as_secs_f64();
            (round.answers, round.last_answer) = (round.answers.saturating_add(1), ended);
            round.in_time = round.in_time.saturating_add(u32::from(outcome == Outcome::InTime));
            round.shortest_latency = round.shortest_latency.min(latency);
            let weight = if outcome == Outcome::Late { LATE_WEIGHT } else { LATENCY_WEIGHT };
            self.latency += weight * (latency - self.latency);
            if ahead
                .is_some_and(|ahead| ahead <= MAX_AHEAD_WHEN_ALONE || self.service_samples < SERVICE_SAMPLES)
            {
                self.service_samples = self.service_samples.saturating_add(1);
                self.service_times.copy_within(1.., 0);
                self.service_times[SERVICE_SAMPLES - 1] = latency;
            }
        }
        if outcome != Outcome::InTime {
            self.record_miss(sample);
        }
        if self.round.as_ref().is_some_and(|round| ended >= round.earliest_end) {
            self.try_end_round(sample, unanswered);
        }
    }

    /// Estimates how long a new request would wait behind `unanswered` others. Returns `None` if there is no overload. Ends
    /// the overload if waits have stayed short.
    pub(crate) fn estimate(&mut self, unanswered: usize, now: Instant) -> Option<Estimate> {
        let (wait, timeout) = (self.is_overloaded().then(|| self.wait(unanswered))?, self.timeout);
        let service_share = (self.service_time() / timeout).min(MAX_SERVICE_SHARE);
        let overload = self.overload.as_mut()?;
        if wait >= SHORT_WAIT_SHARE * timeout {
            overload.last_long_wait = now;
        } else if (now - overload.last_long_wait).as_secs_f64() > CALM_TIMEOUTS_TO_END_OVERLOAD * timeout {
            tracing::debug!(wait, timeout, "an overload is over");
            (self.overload, self.rounds_with_queue_losses, self.rounds_of_rising_latency) = (None, 0, 0);
            return None;
        }
        let corrected = overload.gain * wait / (1.0 - service_share);
        Some(Estimate { wait: duration(wait), corrected: duration(corrected), timeout: duration(timeout) })
    }

    fn wait(&self, unanswered: usize) -> f64 {
        let (answers, seconds) = self.round.as_ref().map_or((0.0, 0.0), |round| self.throughput(round));
        let each = (self.seconds + seconds) / (self.answers + answers).max(1.0);
        (count(unanswered) * each - self.service_time()).max(0.0)
    }

    /// The answers of a round, and the time that they took. A longer pause than a timeout was idleness or a stall.
    fn throughput(&self, round: &Round) -> (f64, f64) {
        (f64::from(round.answers), (round.last_answer - round.began).as_secs_f64().min(self.timeout))
    }

    fn service_time(&self) -> f64 {
        let mut sorted = self.service_times;
        sorted.sort_unstable_by(f64::total_cmp);
        sorted[SERVICE_SAMPLES / 2].min(self.latency)
    }

    #[cold]
    fn record_miss(&mut self, &Sample { arrived, ended, deadline, .. }: &Sample) {
        let (waited, allowed) =
            ((ended.min(deadline) - arrived).as_secs_f64(), (deadline - arrived).as_secs_f64());
        let Some(round) = self.round.as_mut().filter(|_| waited > MIN_PATIENCE_SHARE * allowed) else {
            return;
        };
        if self.overload.as_ref().is_none_or(|overload| arrived >= overload.gain_raised_at) {
            round.misses = round.misses.saturating_add(1);
        }
        (self.timeout, self.deadline_to_patience_ratio) = (waited, allowed / waited);
        round.earliest_end = round.earliest_end.min(round_end(round.began, self.timeout));
    }

    #[cold]
    fn begin_round(&mut self, sample: &Sample, began: Instant) -> &mut Round {
        // An answer that was in time after so long shows that callers are more patient than the last miss suggested.
        let is_outdated =
            self.overload.is_none() || (sample.ended - sample.arrived).as_secs_f64() > self.timeout;
        if is_outdated && sample.outcome == Outcome::InTime || self.timeout == 0.0 {
            self.timeout = (sample.deadline - sample.arrived).as_secs_f64().max(f64::EPSILON);
        }
        let (first_latency, earliest_end) = (self.latency, round_end(began, self.timeout));
        let round = Round {
            began,
            first_latency,
            earliest_end,
            last_answer: began,
            shortest_latency: f64::INFINITY,
            answers: 0,
            in_time: 0,
            misses: 0,
        };
        self.round.insert(round)
    }

    #[cold]
    fn try_end_round(&mut self, sample: &Sample, unanswered: usize) {
        let (now, timeout) = (sample.ended, self.timeout);
        let length = |round: &Round| (now - round.began).as_secs_f64();
        let is_complete = |round: &mut Round| {
            round.in_time.saturating_add(round.misses) >= MIN_SAMPLES_PER_ROUND || length(round) >= timeout
        };
        let Some(round) = self.round.take_if(is_complete) else { return };
        let length = length(&round);
        if round.answers > 0 {
            let (kept, (answers, seconds)) =
                ((-length / (ANSWER_RATE_DECAY_TIME * timeout)).exp(), self.throughput(&round));
            (self.answers, self.seconds) = (kept * self.answers + answers, kept * self.seconds + seconds);
        }
        if self.is_overloaded() {
            self.adjust_gain(&round, length, unanswered, now);
        } else if self.shows_overload(&round, length, unanswered) {
            tracing::debug!(
                unanswered,
                misses = round.misses,
                latency = self.latency,
                timeout,
                "an overload begins"
            );
            let gain = FIRST_GAIN * if round.misses > 0 { self.deadline_to_patience_ratio } else { 1.0 };
            self.overload =
                Some(Overload { gain, first_gain: gain, gain_raised_at: now, last_long_wait: now });
        }
        self.begin_round(sample, now);
    }

    /// Whether the misses of a round happened in a queue.
    fn loses_requests_in_queue(&self, round: &Round) -> bool {
        let factor = if self.deadline_to_patience_ratio > 1.0 {
            IMPATIENT_QUEUED_LATENCY_FACTOR
        } else {
            QUEUED_LATENCY_FACTOR
        };
        let is_queued = self.latency > factor * self.service_time();
        round.misses >= MIN_MISSES && self.latency > NEARLY_LATE_SHARE * self.timeout && is_queued
    }

    /// Adds a round to the evidence, and says whether there is enough of it.
    fn shows_overload(&mut self, round: &Round, length: f64, unanswered: usize) -> bool {
        let streak = |rounds: u32, goes_on: bool| if goes_on { rounds.saturating_add(1) } else { 0 };
        self.rounds_with_queue_losses = streak(
            self.rounds_with_queue_losses,
            self.loses_requests_in_queue(round) && round.misses > round.in_time,
        );
        // In a queue, no answer is much quicker than those before it.
        let is_in_order = round.shortest_latency >= round.first_latency / 2.0;
        let is_rising = round.misses == 0
            && is_in_order
            && self.latency - round.first_latency > GROWING_QUEUE_LATENCY_SLOPE * length;
        self.rounds_of_rising_latency = streak(self.rounds_of_rising_latency, is_rising);
        // By this round alone, because earlier ones may not have used the capacity.
        let wait = count(unanswered) * length / f64::from(round.answers.max(1));
        let has_backlog = self.deadline_to_patience_ratio <= 1.0
            && self.latency > EXPIRED_WORK_LATENCY_FACTOR * self.timeout;
        self.rounds_with_queue_losses >= if has_backlog { 1 } else { ROUNDS_OF_EVIDENCE }
            || self.rounds_of_rising_latency >= ROUNDS_OF_EVIDENCE
                && wait > TIMEOUTS_OF_WAIT_TO_MISS * self.timeout
    }

    fn adjust_gain(&mut self, round: &Round, length: f64, unanswered: usize, now: Instant) {
        let missed = f64::from(round.misses) / f64::from(round.in_time.saturating_add(round.misses).max(1));
        let (loses_requests_in_queue, latency) =
            (self.loses_requests_in_queue(round), self.latency / self.timeout);
        let has_queue = self.wait(unanswered) >= SHORT_WAIT_SHARE * self.timeout;
        let Some(overload) = &mut self.overload else { return };
        if loses_requests_in_queue && missed >= MISS_SHARE_TO_RAISE_GAIN && has_queue {
            (overload.gain, overload.gain_raised_at) =
                ((overload.gain * (1.0 + missed)).clamp(1.0, MAX_GAIN), now);
            tracing::debug!(gain = overload.gain, missed, "requests still miss their deadlines");
            return;
        }
        // Refusals do not help against misses beside quick answers.
        let is_useless = round.misses > round.in_time && latency < NEARLY_LATE_SHARE;
        let has_overshot = latency < OVERSHOT_LATENCY_SHARE && overload.gain > overload.first_gain;
        let decay = if is_useless || has_overshot {
            FAST_GAIN_DECAY
        } else if latency < NEARLY_LATE_SHARE || missed < TOLERATED_MISS_SHARE && latency < TOLERATED_LATENCY
        {
            GAIN_DECAY
        } else {
            return;
        };
        overload.gain *= decay.powf((length / self.timeout).min(1.0));
    }
}

fn round_end(began: Instant, timeout: f64) -> Instant {
    began.checked_add(duration(timeout / ROUNDS_PER_TIMEOUT)).unwrap_or(began)
}

fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

fn count(requests: usize) -> f64 {
    f64::from(u32::try_from(requests).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests;
