//! How many calls may be in flight. Pure: the time is passed in.
//!
//! There is no limit until a queue is evident: latency climbs step by step as more calls are in flight. Slow handlers, far
//! nodes and hung nodes do not look like that. A limit begins when that queue is longer than a deadline, or keeps growing
//! for a whole deadline. By Little's law, it is the measured rate times the target latency. A small addition probes for more,
//! and moves clients that share a queue toward equal shares.

use std::time::Duration;

use tokio::time::Instant;

/// Measurements are summed up in rounds, of which a timeout has so many.
const ROUNDS: u32 = 16;
/// The least rise of the latency that is a step, as a part of the timeout.
const STEP: f64 = 1.0 / 32.0;
/// So many steps show a queue.
const STEPS: u32 = 3;
/// So many calls that expire without an answer in between are no accident.
const STREAK: u32 = 8;
/// The target latency as a part of the timeout. A queue of this length is soon gone when the overload ends.
const TARGET: f64 = 0.25;
/// Of the calls in one round, the first ones are measured, and after them one in so many.
const SAMPLED: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Limiter {
    in_flight: u32,
    /// Counts the calls that were answered in time, and wraps around.
    answered: u32,
    /// Refused calls that wait for their error.
    paused: u32,
    /// Calls that have expired since the last answer.
    expiries: u32,
    /// When the first of them was given up by its caller.
    abandoned_since: Option<Instant>,
    round: Option<Round>,
    last: Option<Measured>,
    climb: Option<Climb>,
    limit: Option<Limit>,
}

/// The state at the start of a call.
pub(super) struct Start {
    at: Instant,
    in_flight: u32,
    answered: u32,
}

/// The calls that were answered lately. Times are in seconds.
#[derive(Debug)]
struct Round {
    ends: Instant,
    calls: u32,
    latencies: f64,
    /// The sum of the calls that were answered while each one was in flight.
    served: f64,
    /// The longest timeout.
    timeout: f64,
    fastest: Sample,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    latency: f64,
    in_flight: u32,
    /// Many calls, or most of those before it, were answered first; and about as many wait now.
    was_queued: bool,
    has_overtaken: bool,
}

/// The result of a round.
#[derive(Clone, Copy, Debug)]
struct Measured {
    at: Instant,
    /// Calls a second.
    rate: f64,
    /// That of the fastest call: a queue delays even this one.
    latency: f64,
    /// How much longer the average call took.
    spread: f64,
    was_queued: bool,
    /// Calls have been answered at a rate that takes many in flight.
    was_busy: bool,
    /// The rate is far above that of the round before, as on a new connection. It does not show the capacity yet.
    is_speeding_up: bool,
    /// The lowest latency so far.
    base: f64,
    timeout: f64,
}

/// A latency that has risen step by step, without falling in between.
#[derive(Debug)]
struct Climb {
    /// The first step, which may be a jump in the cost of calls.
    foot: Sample,
    top: Sample,
    steps: u32,
    /// The steps that came with more calls in flight than all before.
    loaded_steps: u32,
    first_step: Instant,
    last_step: Instant,
}

#[derive(Debug)]
struct Limit {
    calls: f64,
    /// A higher limit that holds until it refuses a call. It lets in a fixed number of callers that all fit their deadline.
    trial: Option<f64>,
    tried: Instant,
    refused: Instant,
    /// Rises with each sign that there is no queue, and fades.
    doubt: u32,
    /// When the last dip began, and the base at that time.
    dip: (Instant, f64),
    /// The highest rate, and when the rate was last of that order.
    peak: (f64, Instant),
    /// After how long callers give up, if that is before their deadlines. It takes the place of longer timeouts.
    patience: f64,
}

impl Measured {
    /// The latency that the fastest calls should have.
    fn target(&self) -> f64 {
        // With few calls in flight, a client cannot tell slow handlers from the queue of others.
        let base = if self.was_busy { self.base } else { 0.0 };
        (TARGET * self.timeout).max(1.2 * base).min(f64::midpoint(self.base, self.timeout))
    }

    /// The calls in flight that give the fastest ones this latency.
    fn limit(&self, latency: f64) -> f64 {
        let calls = self.rate * (latency + self.spread);
        calls + 0.7 * calls.sqrt().max(1.0)
    }

    /// How many timeouts have passed.
    fn timeouts(&self, since: Instant, now: Instant) -> f64 {
        (now - since).as_secs_f64() / self.timeout
    }
}

impl Climb {
    fn shows_queue(&self) -> bool {
        // A steep climb needs a step less: while it is measured, the backlog grows fast.
        let is_steep =
            self.top.latency > 1.6 * self.foot.latency && 2 * self.top.in_flight >= 3 * self.foot.in_flight;
        self.loaded_steps + u32::from(is_steep) >= STEPS && self.top.latency >= 1.4 * self.foot.latency
    }

    /// Returns whether the fastest call of a round is a step.
    fn step(&mut self, fastest: Sample, round: &Measured) -> bool {
        if !fastest.was_queued
            || fastest.latency < round.spread / 2.0
            || fastest.latency < self.top.latency + STEP * round.timeout
        {
            return false;
        }
        if self.steps == 0 {
            (self.foot, self.first_step) = (fastest, round.at);
        }
        self.loaded_steps += u32::from(fastest.in_flight > self.top.in_flight);
        self.top = Sample { in_flight: fastest.in_flight.max(self.top.in_flight), ..fastest };
        (self.steps, self.last_step) = (self.steps + 1, round.at);
        true
    }
}

impl Limit {
    /// Follows the result of a round. Returns whether the overload is over.
    fn follow(&mut self, round: &mut Measured, fastest: Sample) -> bool {
        let now = round.at;
        if 4.0 * round.rate > self.peak.0
            || self.peak.0 * round.latency < 16.0
            || round.latency < round.target()
            || round.latency > 0.7 * round.timeout
        {
            self.peak = (self.peak.0.max(round.rate), now);
        } else if round.timeouts(self.peak.1, now) > 2.0 {
            // Far fewer calls are no faster, so the handlers have become slower.
            (round.was_busy, round.base, self.peak) = (true, round.latency, (round.rate, now));
        }
        // A base above the usual target may be the queue of other clients. A dip finds out, and goes on while the base falls.
        if round.timeouts(self.dip.0, now) > 3.0 || round.base < 0.97 * self.dip.1 {
            self.dip = (now, round.base);
        }
        let dips = round.target() > TARGET * round.timeout
            && round.timeouts(self.dip.0, now) < 0.25
            && round.timeouts(self.refused, now) < 0.1;
        let target = if dips { 0.8 * round.base } else { round.target() };
        self.calls = if round.latency < 0.95 * target {
            self.calls.max(round.limit(target))
        } else {
            round.limit(target).max(0.85 * self.calls)
        };
        // A call that overtakes most others has met no queue. That ends a limit that began by chance.
        self.doubt = if fastest.has_overtaken && round.latency > round.target() / 4.0 {
            self.doubt + 5
        } else {
            self.doubt.saturating_sub(1)
        };
        let is_drained = round.latency < f64::midpoint(round.base, round.target());
        self.doubt > 20 || round.timeouts(self.refused, now) > 1.0 && (self.trial.is_some() || is_drained)
    }
}

impl Limiter {
    /// Admits a call, or refuses it. Either way, [`leave`](Self::leave) follows.
    #[inline(always)]
    pub(super) fn enter(&mut self, now: Instant, deadline: Instant) -> Option<Start> {
        self.advance(now);
        let is_loaded = self.limit.is_some() || self.climb.as_ref().is_some_and(Climb::shows_queue);
        if is_loaded && !self.admits(now, self.effective(deadline - now)) {
            self.paused += 1;
            return None;
        }
        self.in_flight += 1;
        Some(Start { at: now, in_flight: self.in_flight, answered: self.answered })
    }

    /// How many seconds a call with this timeout really has.
    fn effective(&self, timeout: Duration) -> f64 {
        timeout.as_secs_f64().min(self.limit.as_ref().map_or(f64::INFINITY, |limit| limit.patience))
    }

    #[cold]
    fn admits(&mut self, now: Instant, timeout: f64) -> bool {
        // Nodes may need several timeouts for calls that have expired. As long as calls are refused, the limit stays.
        let refuses = |last: &Measured| {
            self.limit.as_ref().is_some_and(|limit| last.timeouts(limit.refused, now) < 1.0)
        };
        let is_fresh = |last: &Measured| last.timeouts(last.at, now) < if refuses(last) { 12.0 } else { 1.0 };
        let Some(last) = self.last.filter(is_fresh) else {
            (self.limit, self.climb) = (None, None);
            return true;
        };
        if self.limit.is_none() && last.is_speeding_up && last.latency < last.timeout / 2.0 {
            return true;
        }
        let in_flight = f64::from(self.in_flight);
        let wait = in_flight / last.rate;
        if wait > last.timeout.max(timeout) {
            self.begin_limit(now, None);
        }
        // A call with much more time than the others can wait in a longer queue.
        let stretch = (timeout / last.timeout).max(1.0);
        if let Some(limit) = &mut self.limit
            && in_flight >= stretch * limit.trial.map_or(limit.calls, |trial| trial.max(limit.calls))
        {
            let callers = in_flight + f64::from(self.paused);
            let tries = last.timeouts(limit.tried, now) > 1.0
                && callers < 0.9 * last.rate * last.timeout
                && in_flight < limit.calls * 1.1 + 1.0;
            if tries {
                limit.tried = now;
            }
            (limit.refused, limit.trial) = (now, tries.then_some(1.1 * callers));
            return false;
        }
        // A call with less time than the others needs a margin: one that ends just too late wastes its work.
        let is_short = timeout < 0.75 * last.timeout;
        let needed = if is_short { 1.25 * wait.max(last.latency + last.spread) } else { wait };
        if needed <= timeout || self.in_flight == 0 {
            return true;
        }
        // Such calls stay refused while the queue lasts. The others may still fill their whole deadline.
        if is_short {
            self.begin_limit(now, Some(0.9 * last.rate * last.timeout));
        }
        if let Some(limit) = &mut self.limit {
            limit.refused = now;
        }
        false
    }

    fn begin_limit(&mut self, now: Instant, trial: Option<f64>) {
        if let Some(last) = &self.last {
            self.limit.get_or_insert(Limit {
                calls: last.limit(last.target()),
                trial,
                tried: now,
                refused: now,
                doubt: 0,
                dip: (now, last.base),
                peak: (last.rate, now),
                patience: f64::INFINITY,
            });
        }
    }

    /// Ends a call. It has no `start` if it was refused.
    #[inline(always)]
    pub(super) fn leave(&mut self, start: Option<&Start>, decided: Option<Instant>, deadline: Instant) {
        let Some(start) = start else { return self.paused -= 1 };
        self.in_flight -= 1;
        let Some(now) = decided else { return };
        if now >= deadline {
            return self.expired(start, deadline);
        }
        (self.answered, self.expiries) = (self.answered.wrapping_add(1), 0);
        let is_skipped = |round: &Round| {
            round.calls >= SAMPLED && !self.answered.is_multiple_of(SAMPLED) && now < round.ends
        };
        if !self.round.as_ref().is_some_and(is_skipped) {
            self.measure(start, now, self.effective(deadline - start.at));
        }
    }

    /// Ends a call that its caller has dropped without an answer. If that happens to one call after the other, behind a queue
    /// that has grown, the callers have a timeout of their own. Then these calls count as expired.
    #[cold]
    pub(super) fn abandon(&mut self, start: &Start, now: Instant) {
        self.in_flight -= 1;
        self.advance(now);
        let age = (now - start.at).as_secs_f64();
        let has_queue =
            self.limit.is_some() || self.climb.as_ref().is_some_and(|climb| climb.loaded_steps > 0);
        let Some(last) = self.last.as_mut().filter(|last| has_queue && age > last.latency) else { return };
        let since = self.abandoned_since.filter(|_| self.expiries > 0).unwrap_or(now);
        self.abandoned_since = Some(since);
        // Calls that are cancelled together are no streak.
        if self.expiries < STREAK || (now - since).as_secs_f64() * last.rate < f64::from(STREAK) {
            self.expiries = self.expiries.saturating_add(1);
            return;
        }
        last.timeout = last.timeout.min(age);
        self.begin_limit(now, None);
        self.expired(start, now);
        if let Some(limit) = &mut self.limit {
            limit.patience = age;
        }
    }

    /// A call has expired. That shows overload only if the calls before it came close to that, too.
    #[cold]
    fn expired(&mut self, start: &Start, now: Instant) {
        self.expiries = self.expiries.saturating_add(1);
        self.advance(now);
        let Some(last) = self.last.filter(|last| last.timeouts(start.at, now) > 0.5) else { return };
        let has_climbed =
            self.climb.as_ref().is_some_and(|climb| climb.loaded_steps > 0 || climb.steps >= STEPS);
        let was_close =
            last.was_queued && last.latency > 0.85 * last.timeout && last.rate * last.latency > 200.0;
        let is_queued = (has_climbed || was_close) && last.latency > last.target() && self.expiries >= STREAK;
        if is_queued && last.timeouts(last.at, now) < 1.0 {
            self.begin_limit(now, None);
        }
        if let Some(limit) = self.limit.as_mut().filter(|_| self.expiries >= STREAK) {
            limit.peak.1 = now;
            (limit.calls, limit.trial) =
                (limit.calls.min(last.limit(last.target()) / last.timeouts(last.at, now).max(1.0)), None);
        }
    }

    #[inline(never)]
    fn measure(&mut self, start: &Start, now: Instant, timeout: f64) {
        let served = self.answered.wrapping_sub(start.answered);
        let most = start.in_flight - start.in_flight / 4;
        let was_queued = self.in_flight + 1 >= most && served >= most.min(64);
        let sample = Sample {
            latency: (now - start.at).as_secs_f64().max(1e-6),
            in_flight: start.in_flight,
            was_queued,
            has_overtaken: served <= (start.in_flight / 2).min(8),
        };
        self.advance(now);
        let round = self.round.get_or_insert_with(|| {
            let ends = now + Duration::from_secs_f64((timeout / f64::from(ROUNDS)).min(1.0));
            Round { ends, calls: 0, latencies: 0.0, served: 0.0, timeout: 0.0, fastest: sample }
        });
        round.calls += 1;
        round.latencies += sample.latency;
        round.served += f64::from(served);
        round.timeout = round.timeout.max(timeout);
        if sample.latency < round.fastest.latency {
            round.fastest = sample;
        }
    }

    /// Ends the round if its time is over.
    #[inline]
    fn advance(&mut self, now: Instant) {
        if let Some(round) = self.round.take_if(|round| now >= round.ends) {
            self.conclude(&round);
        }
    }

    #[cold]
    fn conclude(&mut self, round: &Round) {
        let Round { ends: now, fastest, timeout, .. } = *round;
        let (latency, rate) = (fastest.latency, round.served / round.latencies);
        let base = self.last.map_or(latency, |last| last.base.min(latency));
        let spread = round.latencies / f64::from(round.calls) - latency;
        let was_busy = rate * base >= 16.0 || self.last.is_some_and(|last| last.was_busy);
        let mut last = Measured {
            was_busy,
            // With few calls in flight, the rate varies as much by chance.
            is_speeding_up: self.in_flight >= 64 && self.last.is_some_and(|last| rate > 1.25 * last.rate),
            at: now,
            rate,
            latency,
            spread,
            was_queued: fastest.was_queued,
            base,
            timeout,
        };
        self.limit.take_if(|limit| limit.follow(&mut last, fastest));
        self.last = Some(last);
        self.climb.take_if(|climb| {
            latency < climb.top.latency - 2.0 * STEP * timeout || last.timeouts(climb.last_step, now) > 3.0
        });
        let climb = self.climb.get_or_insert(Climb {
            foot: fastest,
            top: fastest,
            steps: 0,
            loaded_steps: 0,
            first_step: now,
            last_step: now,
        });
        let grows = climb.step(fastest, &last) && (climb.shows_queue() || climb.steps >= 2 * STEPS);
        if grows && latency > last.target() && last.timeouts(climb.first_step, now) > 1.0 {
            self.begin_limit(now, Some(1.1 * f64::from(self.in_flight + 1)));
        }
    }
}

#[cfg(test)]
mod tests;
