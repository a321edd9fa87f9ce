//! A node's failures of one method since its last reply.
//!
//! Nothing here decides whether the node or the request was at fault. If all nodes reject a request, they are
//! all marked as failing, and the calls that ask them in addition soon restore their order.

use std::time::Duration;

use tokio::time::Instant;

use super::MEASUREMENT_LIFETIME;

/// The number of consecutive failures after which a node goes last. Occasional errors should not move calls to
/// a distant node. Envoy's outlier detection has the same default.
const FAILING_STREAK: u32 = 5;
/// Until then, each failure divides the node's weight by this factor, so that a node that fails instantly does
/// not appear fast.
const PENALTY: f64 = 8.0;
/// A streak ends this long after its last failure. This is longer than the interval between trials, which
/// extend it, and shorter than the 30 s in which a node must recover its share (G12).
const STREAK_LIFETIME: Duration = Duration::from_secs(20);
/// The interval between trials is the streak's age divided by this. A brief outage is then forgotten quickly,
/// and a long one costs few requests.
const TRIALS_PER_STREAK_AGE: u32 = 8;

/// How a node has failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Error,
    /// The request was late, and got no answer.
    Silence,
}

pub(super) struct Failures {
    last_at: Instant,
    last: Failure,
    /// The total time that calls have waited for these failures.
    lost_time: Duration,
    /// `None` once the streak has expired. Failovers still use the other fields, because they cannot try a node
    /// without putting a call at risk.
    streak: Option<Streak>,
}

struct Streak {
    length: u32,
    began_at: Instant,
    last_trial_at: Instant,
}

impl Failures {
    pub(super) fn new(now: Instant) -> Self {
        Self { last_at: now, last: Failure::Error, lost_time: Duration::ZERO, streak: None }
    }

    pub(super) fn record(&mut self, failure: Failure, waited: Duration, now: Instant) {
        let streak = self.streak.get_or_insert(Streak { length: 0, began_at: now, last_trial_at: now });
        streak.length = streak.length.saturating_add(1);

        self.last_at = now;
        self.last = failure;
        self.lost_time = self.lost_time.saturating_add(waited);
    }

    pub(super) fn last_at(&self) -> Instant {
        self.last_at
    }

    pub(super) fn end_streak_if_expired(&mut self, now: Instant) {
        if now - self.last_at >= STREAK_LIFETIME {
            self.streak = None;
        }
    }

    pub(super) fn has_streak(&self) -> bool {
        self.streak.is_some()
    }

    pub(super) fn is_failing(&self) -> bool {
        self.streak_length() >= FAILING_STREAK
    }

    /// Returns the divisor for the node's weight.
    pub(super) fn penalty(&self) -> f64 {
        PENALTY.powi(self.streak_length().min(FAILING_STREAK - 1).cast_signed())
    }

    fn streak_length(&self) -> u32 {
        self.streak.as_ref().map_or(0, |streak| streak.length)
    }

    /// Returns whether a trial is due, and records it if so.
    pub(super) fn try_begin_trial(&mut self, now: Instant) -> bool {
        let Some(streak) = &mut self.streak else { return false };
        let interval = ((now - streak.began_at) / TRIALS_PER_STREAK_AGE).min(MEASUREMENT_LIFETIME);

        let is_due = now - streak.last_trial_at >= interval;
        if is_due {
            streak.last_trial_at = now;
        }
        is_due
    }

    /// Returns when the node last failed, if it did so by staying silent.
    pub(super) fn silent_at(&self) -> Option<Instant> {
        (self.last == Failure::Silence).then_some(self.last_at)
    }

    pub(super) fn lost_time(&self) -> Duration {
        self.lost_time
    }
}
