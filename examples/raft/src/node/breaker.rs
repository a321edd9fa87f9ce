//! A circuit breaker for calls to the leader, as described in Nygard's *Release It!*

use std::time::Duration;

use tokio::time::Instant;

use crate::types::Id;

/// The number of consecutive failures that opens the circuit.
const FAILURES: u32 = 3;
/// How long the circuit stays open at first. This doubles with each failed probe.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// A leader and its term. The breaker treats a change in either as a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The leader's node id.
    pub id: Id,
    /// The term in which it was elected.
    pub term: u64,
}

/// Stops calls to a leader that does not answer.
///
/// While the circuit is closed, all calls pass. After 3 consecutive failures, it opens for 100 ms, and then
/// lets a single probe through. If the probe succeeds, the circuit closes. If it fails, the circuit reopens
/// for twice as long, up to 2 s.
///
/// Cancelled calls neither add to nor reset the failure count, and a cancelled probe allows another one. The
/// breaker resets when the leader or its term changes.
///
/// The breaker never reads the clock and never waits.
#[derive(Debug, Default)]
pub struct CircuitBreaker {
    leader: Option<Leader>,
    state: State,
    /// How many times the circuit has gone from closed to open. This identifies stale probes that were
    /// admitted during an earlier open period.
    openings: u64,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Closed { failures: u32 },
    Open { until: Instant, pause: Duration, probing: bool },
}

impl Default for State {
    fn default() -> Self {
        Self::Closed { failures: 0 }
    }
}

/// Permission to make one call. Return it to [`CircuitBreaker::settle`] with the call's outcome.
#[derive(Debug)]
#[must_use = "the breaker has to be told what became of the call"]
pub struct Pass {
    leader: Leader,
    /// For a probe, the value of `openings` when it was admitted.
    probe: Option<u64>,
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The leader replied, possibly with an error.
    Answered,
    /// The leader could not be reached, or did not answer in time.
    Failed,
    /// The caller stopped waiting for the reply.
    Cancelled,
}

/// The reason that the breaker rejected a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The circuit is open until this time.
    Until(Instant),
    /// A probe is already in flight.
    Probing,
}

impl CircuitBreaker {
    /// Asks for permission to call `leader` now.
    pub fn admit(&mut self, leader: Leader, now: Instant) -> Result<Pass, Refused> {
        if self.leader != Some(leader) {
            *self = Self { leader: Some(leader), state: State::default(), openings: self.openings };
        }

        match &mut self.state {
            State::Closed { .. } => Ok(Pass { leader, probe: None }),
            State::Open { probing: true, .. } => Err(Refused::Probing),
            State::Open { until, .. } if now < *until => Err(Refused::Until(*until)),
            State::Open { probing, .. } => {
                *probing = true;
                Ok(Pass { leader, probe: Some(self.openings) })
            }
        }
    }

    /// Records the outcome of a call. Calls to former leaders are ignored.
    #[allow(clippy::needless_pass_by_value)] // Consuming the pass prevents its reuse.
    pub fn settle(&mut self, pass: Pass, verdict: Verdict, now: Instant) {
        if self.leader != Some(pass.leader) {
            return;
        }

        let probe = pass.probe == Some(self.openings);
        match (&mut self.state, verdict) {
            (State::Closed { failures }, Verdict::Answered) => *failures = 0,
            (State::Closed { failures }, Verdict::Failed) => {
                *failures += 1;
                if *failures >= FAILURES {
                    self.openings += 1;
                    self.state = State::Open { until: now + FIRST_PAUSE, pause: FIRST_PAUSE, probing: false };
                }
            }
            (State::Open { .. }, Verdict::Answered) => self.state = State::default(),
            (State::Open { until, pause, probing }, Verdict::Failed) if probe => {
                *pause = (*pause * 2).min(LONGEST_PAUSE);
                *until = now + *pause;
                *probing = false;
            }
            (State::Open { probing, .. }, Verdict::Cancelled) if probe => *probing = false,
            // Ignore cancelled calls, and failures of calls that started before the circuit opened.
            (State::Open { .. }, _) | (State::Closed { .. }, Verdict::Cancelled) => {}
        }
    }

    /// Returns whether the circuit is open.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const A: Leader = Leader { id: 1, term: 1 };
    const MS: Duration = Duration::from_millis(1);

    fn open(now: Instant) -> CircuitBreaker {
        let mut breaker = CircuitBreaker::default();
        for _ in 0..3 {
            let pass = breaker.admit(A, now).unwrap();
            breaker.settle(pass, Verdict::Failed, now);
        }
        breaker
    }

    #[test]
    fn opens_after_three_consecutive_failures() {
        let now = Instant::now();
        let mut breaker = CircuitBreaker::default();
        for verdict in [Verdict::Failed, Verdict::Failed, Verdict::Answered, Verdict::Failed, Verdict::Failed]
        {
            let pass = breaker.admit(A, now).unwrap();
            breaker.settle(pass, verdict, now);
        }

        let third = breaker.admit(A, now).unwrap();
        let cancelled = breaker.admit(A, now).unwrap();
        breaker.settle(cancelled, Verdict::Cancelled, now);
        assert!(!breaker.is_open(), "a cancelled call should not count as a third failure");

        breaker.settle(third, Verdict::Failed, now);
        assert_eq!(breaker.admit(A, now).unwrap_err(), Refused::Until(now + 100 * MS));
    }

    #[test]
    fn allows_one_probe_at_a_time_with_exponential_backoff() {
        let mut now = Instant::now();
        let mut breaker = open(now);

        for pause in [100, 200, 400, 800, 1600, 2000, 2000] {
            assert_eq!(
                breaker.admit(A, now + (pause - 1) * MS).unwrap_err(),
                Refused::Until(now + pause * MS)
            );

            now += pause * MS;
            let probe = breaker.admit(A, now).unwrap();
            assert_eq!(breaker.admit(A, now).unwrap_err(), Refused::Probing);
            breaker.settle(probe, Verdict::Failed, now);
        }

        now += 2000 * MS;
        let probe = breaker.admit(A, now).unwrap();
        breaker.settle(probe, Verdict::Answered, now);
        assert!(!breaker.is_open());

        for _ in 0..2 {
            let pass = breaker.admit(A, now).unwrap();
            breaker.settle(pass, Verdict::Failed, now);
        }
        assert!(!breaker.is_open(), "closing should reset the failure count");
    }

    #[test]
    fn cancelled_probe_allows_another_without_extra_backoff() {
        let start = Instant::now();
        let mut breaker = open(start);
        let now = start + 100 * MS;

        let probe = breaker.admit(A, now).unwrap();
        breaker.settle(probe, Verdict::Cancelled, now);

        let probe = breaker.admit(A, now).unwrap();
        breaker.settle(probe, Verdict::Failed, now);
        assert_eq!(breaker.admit(A, now).unwrap_err(), Refused::Until(now + 200 * MS));
    }

    #[test]
    fn resets_when_leader_or_term_changes() {
        let now = Instant::now();
        for other in [Leader { id: 2, term: 1 }, Leader { id: 1, term: 2 }] {
            let mut breaker = open(now);
            let probe = breaker.admit(A, now + 100 * MS).unwrap();

            let pass = breaker.admit(other, now).unwrap();
            breaker.settle(probe, Verdict::Failed, now);
            assert!(!breaker.is_open(), "the old leader's failure should not count against the new one");

            breaker.settle(pass, Verdict::Failed, now);
            assert!(breaker.admit(other, now).is_ok());
        }
    }

    #[test]
    fn failures_of_earlier_calls_do_not_extend_open_period() {
        let now = Instant::now();
        let mut breaker = CircuitBreaker::default();
        let passes: Vec<_> = (0..10).map(|_| breaker.admit(A, now).unwrap()).collect();

        for pass in passes {
            breaker.settle(pass, Verdict::Failed, now);
        }

        assert_eq!(breaker.admit(A, now).unwrap_err(), Refused::Until(now + 100 * MS));
    }

    proptest! {
        /// For any sequence of events, an open circuit has at most one probe in flight, and its pause stays
        /// within bounds.
        #[test]
        fn at_most_one_probe_is_in_flight(steps in prop::collection::vec((0u8..4, 0u64..3000), 1..200)) {
            let mut now = Instant::now();
            let mut breaker = CircuitBreaker::default();
            let mut in_flight: Vec<Pass> = Vec::new();

            for (step, argument) in steps {
                match step {
                    0 => match breaker.admit(A, now) {
                        Ok(pass) => in_flight.push(pass),
                        Err(Refused::Until(until)) => prop_assert!(until > now && until <= now + LONGEST_PAUSE),
                        Err(Refused::Probing) => {}
                    },
                    1 => now += Duration::from_millis(argument),
                    _ if !in_flight.is_empty() => {
                        let pass = in_flight.swap_remove(argument as usize % in_flight.len());
                        let verdicts = [Verdict::Answered, Verdict::Failed, Verdict::Cancelled];
                        breaker.settle(pass, verdicts[argument as usize % 3], now);
                    }
                    _ => {}
                }

                let probes = in_flight.iter().filter(|pass| pass.probe == Some(breaker.openings)).count();
                prop_assert!(probes <= 1 || !breaker.is_open());
            }
        }
    }
}
