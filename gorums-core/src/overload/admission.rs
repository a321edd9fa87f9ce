//! Admission control for whole calls. Under overload, a call is rejected before its request is sent to any
//! node.
//!
//! If nodes shed requests independently, each would drop different ones, so few calls would reach a quorum
//! and replicas would diverge. Instead, the caller makes a single decision, based on how long the call would
//! wait. It uses the longer of two estimates:
//!
//! - The nodes [report](crate::wire::LoadReport) their queueing delays, which reflect requests from all of
//!   their clients.
//! - A [meter] for each method and set of channels measures the caller's own calls. The meter also detects a
//!   saturated link, and works with nodes that do not report.
//!
//! The caller uses the longest reported delay, so that even the slowest replica keeps up. To prevent one very
//! slow node from stopping all calls, that delay is capped at twice the delay of the fastest quorum. For
//! example, if three nodes report 0.1, 0.2 and 3 s, a majority takes 0.2 s, so the expected wait is 0.4 s.
//! The closer the expected wait is to the call's timeout, the more likely the call is to be rejected.
//!
//! If the nodes report a [latency target](crate::ServerBuilder::latency_target) for the method, it replaces
//! any longer timeout, both here and in the meters. A target limits the time that a request spends in queues, so
//! it applies only to the request whose answer ends the call, and not to earlier attempts, a back-off or a
//! grace period. Nor do [stuck requests](super::queue) count against it. The time that a staged call or a
//! failover spends on other nodes first is its *own wait*, by which the expected wait is reduced.
//!
//! A node starts reporting only when requests miss their deadlines, or the method's latency target. Rising
//! latency alone does not prove that requests are queueing, because the handlers may just have become slower.
//! An estimate must never keep rejecting the calls that would correct it, so an overload ends when no slow
//! request ends, and hung handlers stop counting once later requests overtake them.
//!
//! # Bounds
//!
//! `tests/load/shapes.rs` generates random mixes of clients, methods, order keys, costs, timeouts, stalls and
//! retries, and checks these bounds:
//!
//! - If all calls in a mix succeed without admission control, at least 99% of them succeed with it.
//! - Under overload, goodput reaches the share of capacity that the guide states in `load.md`.
//! - If a stall causes a retry storm, the storm ends at most five timeouts after the stall.
//!
//! # Blind spots
//!
//! See [`admission_control`](crate::ConfigurationBuilder::admission_control) for the blind spots that users
//! can work around. The others are:
//!
//! - The first `each` calls with a new function ignore queueing in handlers, because the methods that the
//!   function calls are not known yet. For the same reason, they ignore latency targets.
//! - The wait is hard to predict if the handlers of several methods wait for the same workers, if calls have
//!   an `attempt_timeout`, or if request durations vary widely and a node answers fewer than 100 requests per
//!   timeout.
//! - If every request that queued for its turn has waited for more than 70% of its timeout, the node cannot
//!   distinguish overloaded handlers from hung ones. It reports nothing, and calls fail at their deadlines.
//! - Unless a call simply counts successful replies, the caller assumes that one reply is enough, and may
//!   underestimate the wait. This affects rules such as `matching(n)`, and calls with retries, stages, a
//!   grace period or a reply interceptor.

pub(crate) mod meter;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use self::meter::{Meter, Outcome, Sample};
use crate::error::ErrorClass;
use crate::essential;
use crate::method::cache::MethodCache;
use crate::overload::queue::{Position, Queue};
use crate::util::sync::Mutex;

/// Unused admission gates are removed once a pool has more gates than this.
const GATES_BEFORE_PRUNING: usize = 1024;
/// The probability of rejection rises from 0 to 1 over this range of the expected wait, expressed as a
/// fraction of the call's timeout. A hard threshold would make all clients stop and start together. The range
/// ends below 1 to leave a margin for stale reports.
const REFUSAL_RAMP: Range<f64> = 0.7..0.9;
/// Under overload, one retry is allowed for this many calls, which matches gRPC's customary ratio of 0.1.
const CALLS_PER_RETRY: u32 = 10;
/// The capacity of the retry budget: the most retries that are allowed in a burst under overload.
const MAX_RETRY_BURST: u32 = 10;
/// A rejected call's error is delayed by its timeout divided by this number, so that callers that retry
/// immediately do not spin.
const TIMEOUT_TO_REFUSAL_DELAY_RATIO: u32 = 50;
const MAX_REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// The state of a gate, which admits or rejects calls to one method on one set of channels.
#[derive(Debug, Default)]
struct AdmissionGateState {
    calls_in_flight: usize,
    meter: Meter,
    /// The latency target that `meter` applies, as of the latest call.
    latency_target: Option<Duration>,
    /// The calls in flight that are measured against the latency target.
    queue: Queue,
    /// The number of calls that must be admitted before the retry budget is full again.
    calls_until_retry_budget_full: u32,
    /// The number of random admission decisions so far. It is part of the seed for the next decision.
    random_draw_count: u64,
    /// For the gate of an `each` call, the most recent method that the user's function called and found to be
    /// overloaded.
    overloaded_nested_method: Option<&'static str>,
}

type Gate = Arc<Mutex<AdmissionGateState>>;

/// A pool's gates, keyed by method and sorted channel ordinals.
#[derive(Default)]
pub(crate) struct Gates(Mutex<HashMap<(&'static str, Vec<u32>), Gate>>);

impl Gates {
    fn get_or_create(&self, method: &'static str, ordinals: Vec<u32>) -> Gate {
        let mut gates = self.0.lock();
        if gates.len() >= GATES_BEFORE_PRUNING && gates.len() == gates.capacity() {
            gates.retain(|_, gate| Arc::strong_count(gate) > 1);
        }
        gates.entry((method, ordinals)).or_default().clone()
    }
}

/// The information that admission control needs to admit or reject a new call.
pub(crate) struct Candidate {
    pub(crate) method: &'static str,
    pub(crate) now: Instant,
    pub(crate) deadline: Instant,
    pub(crate) reported: QuorumLoad,
    /// Whether the reported latency target also applies to the duration of the whole call. It does not for an
    /// `each` function, which may make several calls or do other work.
    pub(crate) is_bound_by_target: bool,
    /// Whether the call is exempt from rejection. Its latency is still measured.
    pub(crate) is_essential: bool,
}

/// The queue delay and latency target that a call's nodes have reported.
#[derive(Clone, Copy, Default)]
pub(crate) struct QuorumLoad {
    /// How long the call would wait for its quorum.
    pub(crate) queue_delay: Duration,
    /// The method's latency target, plus one round trip.
    pub(crate) latency_target: Option<Duration>,
}

/// Caches the admission gate of each method for one set of channels.
#[derive(Debug, Default)]
pub(crate) struct GateCache(MethodCache<Gate>);

impl GateCache {
    /// Admits or rejects a call.
    #[inline]
    pub(crate) fn admit_or_reject(
        &self,
        gates: &Gates,
        ordinals: impl Fn() -> Vec<u32>,
        call: &Candidate,
    ) -> Ticket {
        let gate = self.get_or_insert(gates, call.method, ordinals).clone();

        let mut state = gate.lock();
        state.latency_target = call.reported.latency_target.filter(|_| call.is_bound_by_target);
        let is_calm = !state.meter.is_overloaded() && call.reported.queue_delay.is_zero();
        let ahead = (is_calm || state.decide_admission(call)).then_some(state.calls_in_flight);
        let mut target = None;
        if ahead.is_some() {
            target = state.latency_target.map(|latency_target| state.join_queue(latency_target, call.now));
            state.calls_in_flight += 1;
            state.calls_until_retry_budget_full = state.calls_until_retry_budget_full.saturating_sub(1);
        }
        drop(state);

        Ticket { gate, started: call.now, calls_ahead: ahead, target }
    }

    /// Returns the most recent method that the given `each` function called and found to be overloaded. That
    /// method's reported queueing delay helps decide whether to admit the next `each` call with the same
    /// function.
    pub(crate) fn overloaded_nested_method(
        &self,
        gates: &Gates,
        function_type_name: &'static str,
        ordinals: impl Fn() -> Vec<u32>,
    ) -> Option<&'static str> {
        self.get_or_insert(gates, function_type_name, ordinals).lock().overloaded_nested_method
    }

    fn get_or_insert(&self, gates: &Gates, method: &'static str, ordinals: impl Fn() -> Vec<u32>) -> &Gate {
        self.0.get_or_insert_with(method, || gates.get_or_create(method, ordinals()))
    }
}

impl AdmissionGateState {
    /// Returns the number of calls that a new one may have to wait for.
    fn queue_length(&mut self, now: Instant) -> usize {
        match self.latency_target {
            Some(target) => self.queue.count(target, now),
            None => self.calls_in_flight,
        }
    }

    /// Starts to measure a call against the latency target.
    #[inline(never)]
    fn join_queue(&mut self, latency_target: Duration, now: Instant) -> AgainstTarget {
        AgainstTarget { position: self.queue.push(latency_target, now), own_wait: Duration::ZERO }
    }

    /// Ends the measurement of a call against the latency target. `sample` is `None` if it says nothing about the
    /// load.
    #[inline(never)]
    fn leave_queue(&mut self, position: Position, sample: Option<Sample>, own_wait: Duration) {
        self.queue.remove(position, sample.as_ref(), self.latency_target);

        if let Some(sample) = sample {
            if sample.outcome != Outcome::Missed {
                self.meter.record_own_wait(own_wait);
            }
            let unanswered = self.queue_length(sample.ended);
            self.meter.record(&sample, self.latency_target, unanswered);
        }
    }

    /// Decides whether to admit a call under load. The closer the expected wait is to the call's timeout or
    /// latency target, the more likely the call is to be rejected.
    #[cold]
    fn decide_admission(&mut self, call: &Candidate) -> bool {
        let Candidate { method, now, deadline, reported, is_essential, .. } = *call;
        let QuorumLoad { queue_delay, latency_target } = reported;

        // The nodes keep answering during the call's own wait.
        let reported_wait = queue_delay.saturating_sub(self.meter.own_wait());

        // Use the local estimate only if it exceeds what the nodes report, for example because requests queue
        // in the network. If every caller always used its own estimate, each would apply a different
        // correction factor, and the caller with the highest factor would be starved.
        let unanswered = self.queue_length(now);
        let is_probe = self.latency_target.is_some_and(|target| self.queue.is_due_for_probe(target, now));
        let estimate = self.meter.estimate(unanswered, now).filter(|_| !is_probe);
        let measured =
            estimate.filter(|own| own.queue_delay > reported_wait).map(|own| own.wait_for_admission);
        let measured_wait = measured.unwrap_or_default();

        let time = deadline - now;
        let share = |wait: Duration, target: Option<Duration>| {
            wait.div_duration_f64(target.map_or(time, |target| target.min(time)))
        };
        let used_share = share(reported_wait, latency_target).max(share(measured_wait, self.latency_target));
        let chance = (used_share - REFUSAL_RAMP.start) / (REFUSAL_RAMP.end - REFUSAL_RAMP.start);

        // Seed the random draw from the wait and a counter, so that tests on a paused clock stay
        // reproducible.
        self.random_draw_count += 1;
        let seed = u64::from(reported_wait.max(measured_wait).subsec_nanos()) << 32 ^ self.random_draw_count;
        let draw = fastrand::Rng::with_seed(seed).f64();

        let is_refused = draw < chance && !is_essential && !essential::overrules_rejection(method);
        if is_refused {
            tracing::debug!(
                method,
                ?reported_wait,
                ?measured,
                ?time,
                ?latency_target,
                "rejected a call because of overload"
            );
        }
        !is_refused
    }
}

/// The admission decision for one call. An admitted call counts as in flight until [`end`](Self::end) is
/// called.
pub(crate) struct Ticket {
    gate: Gate,
    started: Instant,
    /// The number of other calls in flight when this call was admitted, or `None` if it was rejected.
    calls_ahead: Option<usize>,
    /// `None` unless the call is measured against a latency target.
    target: Option<AgainstTarget>,
}

struct AgainstTarget {
    position: Position,
    own_wait: Duration,
}

/// How a call ended, for the purpose of measuring overload.
#[derive(Clone, Copy)]
pub(crate) enum CallEnding {
    /// The answer that decided the call arrived at this time. If it was an error, it had this class.
    Answered(Instant, Option<ErrorClass>),
    /// The call expired or was cancelled at this time.
    Unanswered(Instant),
    /// The call failed for a reason unrelated to load.
    Unrelated,
}

impl Ticket {
    pub(crate) fn is_refused(&self) -> bool {
        self.calls_ahead.is_none()
    }

    /// Returns how long to delay a rejected call's error, so that callers that retry immediately do not spin.
    pub(crate) fn rejection_delay(timeout: Duration) -> Duration {
        (timeout / TIMEOUT_TO_REFUSAL_DELAY_RATIO).min(MAX_REFUSAL_DELAY)
    }

    /// Returns whether a retry is allowed. It is charged to the retry budget only if the node reports a
    /// queueing delay, or this process has detected overload.
    pub(crate) fn try_take_retry_token(&self, node_reports_wait: bool) -> bool {
        let mut state = self.gate.lock();
        if !node_reports_wait && !state.meter.is_overloaded() {
            return true;
        }

        let is_allowed =
            state.calls_until_retry_budget_full + CALLS_PER_RETRY <= MAX_RETRY_BURST * CALLS_PER_RETRY;
        if is_allowed {
            state.calls_until_retry_budget_full += CALLS_PER_RETRY;
        } else {
            tracing::debug!("not retrying: the nodes are overloaded and the retry budget is exhausted");
        }
        is_allowed
    }

    /// Returns whether the call is measured against a latency target.
    pub(crate) fn has_latency_target(&self) -> bool {
        self.target.is_some()
    }

    /// Records an answer to a request that was sent at `sent_at`. If the answer ends the call, only the time since
    /// then counts against the latency target. `own_wait` is how long the call had waited for other nodes.
    pub(crate) fn record_answer(&mut self, sent_at: Instant, own_wait: Duration) {
        if let Some(target) = &mut self.target {
            self.started = sent_at;
            target.own_wait = own_wait;
        }
    }

    /// Returns a callback that records an overloaded method called by an `each` function.
    pub(crate) fn nested_method_recorder(&self) -> impl Fn(&'static str) + Send + use<> {
        let gate = self.gate.clone();
        move |method| gate.lock().overloaded_nested_method = Some(method)
    }

    #[inline(always)]
    pub(crate) fn end(self, ending: CallEnding, deadline: Instant) {
        if self.is_refused() {
            return;
        }

        let state = &mut *self.gate.lock();
        debug_assert!(state.calls_in_flight > 0, "more calls have ended than were admitted");
        state.calls_in_flight -= 1;

        if let Some(target) = &self.target {
            let error = if let CallEnding::Answered(_, error) = ending { error } else { None };
            let sample = self.sample(ending, deadline);
            let sample = sample.filter(|sample| !sample.is_slow_failure(error, state.latency_target));
            state.leave_queue(target.position, sample, target.own_wait);
        } else if let Some(sample) = self.sample(ending, deadline) {
            state.meter.record(&sample, None, state.calls_in_flight);
        }
    }

    #[inline(always)]
    fn sample(&self, ending: CallEnding, deadline: Instant) -> Option<Sample> {
        let (ended, outcome) = match ending {
            CallEnding::Answered(ended, _) => (ended, Outcome::InTime),
            CallEnding::Unanswered(ended) => (ended, Outcome::Missed),
            CallEnding::Unrelated => return None,
        };
        Some(Sample { arrived: self.started, ended, deadline, requests_ahead: self.calls_ahead, outcome })
    }
}
