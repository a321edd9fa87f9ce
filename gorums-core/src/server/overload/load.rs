//! Measures how long each method's requests wait inside their handlers, across all clients.
//!
//! Handlers that finish on their first poll never waited, so they are not measured. They only
//! [overtake](crate::overload::queue) the running ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;

use crate::balance::{EndedRequest, SlowRequests, Slowness};
use crate::error::ErrorClass;
use crate::link::outbox::Outbox;
use crate::overload::admission::meter::{Meter, Outcome, Sample};
use crate::server::overload::running::{Running, Slot};
use crate::server::session::cancellations::EndedAttempt;
use crate::util::alarm::earlier;
use crate::util::ordered::OrderedMap;
use crate::util::sync::Mutex;
use crate::wire::LoadReport;

/// A process's overloaded and [slow](SlowRequests) methods, and the streams that must report them.
#[derive(Default)]
pub(crate) struct Overloads {
    state: Mutex<OverloadState>,
    /// Whether any method is overloaded or slow. Every stream checks this each time it is polled.
    is_any: AtomicBool,
    is_any_overloaded: AtomicBool,
    /// Unset until the process offers its services.
    latency_targets: OnceLock<LatencyTargets>,
}

/// The latency target of each method that has one, by method name.
pub(crate) type LatencyTargets = BTreeMap<String, Duration>;

#[derive(Default)]
struct OverloadState {
    methods: Vec<Arc<MethodLoad>>,
    streams: OrderedMap<u64, Weak<Outbox>>,
}

/// The running handlers of one method.
pub(crate) struct MethodLoad {
    method: &'static str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: Running,
    meter: Meter,
    slow_requests: SlowRequests,
}

impl Overloads {
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Relaxed)
    }

    pub(crate) fn is_any_overloaded(&self) -> bool {
        self.is_any_overloaded.load(Relaxed)
    }

    pub(crate) fn set_latency_targets(&self, targets: &LatencyTargets) {
        self.latency_targets.get_or_init(|| targets.clone());
    }

    /// Returns the latency targets, or `None` if the services have not been offered yet.
    pub(super) fn latency_targets(&self) -> Option<&LatencyTargets> {
        self.latency_targets.get()
    }

    /// Returns a method's latency target. Calls `method` only if there are any targets.
    #[inline]
    pub(super) fn latency_target<'a>(&self, method: impl FnOnce() -> &'a str) -> Option<Duration> {
        self.latency_targets().filter(|targets| !targets.is_empty())?.get(method()).copied()
    }

    /// Records that a handler has finished on its first poll. If all requests except the stuck ones do so, nothing
    /// else can show that the method has no queue.
    #[inline]
    pub(crate) fn record_immediate_return(&self, load: Option<&MethodLoad>) {
        // The queue's length matters only during an overload, so other requests need not pay for the lock.
        if self.is_any_overloaded()
            && let Some(load) = load
        {
            load.record_bypass();
        }
    }

    /// Wakes this stream's driver whenever a method becomes overloaded or slow. Returns a key for
    /// [`unsubscribe`](Self::unsubscribe).
    pub(crate) fn subscribe(&self, stream: Weak<Outbox>) -> u64 {
        let streams = &mut self.state.lock().streams;
        let key = streams.keys().next_back().map_or(0, |last| last + 1);
        streams.insert(key, stream);
        key
    }

    pub(crate) fn unsubscribe(&self, key: u64) {
        self.state.lock().streams.remove(&key);
    }

    /// Returns the report on all methods, and the shortest timeout among the callers of the overloaded ones.
    pub(crate) fn report(&self, now: Instant) -> (LoadReport, Option<Duration>) {
        let mut report = LoadReport::default();
        let mut timeout = None;

        let methods = &mut self.state.lock().methods;
        methods.retain(|load| {
            let State { running, meter, slow_requests } = &mut *load.state.lock();
            let slowness = slow_requests.slowness(now);
            if let Some(Slowness { latency, has_waste }) = slowness {
                report.method_latencies.insert(load.method.to_owned(), LoadReport::micros(latency));
                report.wasteful_methods.extend(has_waste.then(|| load.method.to_owned()));
            }

            let Some(estimate) = meter.estimate(running.count(now), now) else { return slowness.is_some() };
            let wait = if running.is_due_for_probe(now) {
                0
            } else {
                LoadReport::micros(estimate.wait_for_admission)
            };
            report.method_waits.insert(load.method.to_owned(), wait);
            report.longest_wait = report.longest_wait.max(LoadReport::micros(estimate.queue_delay));
            timeout = earlier(timeout, Some(estimate.effective_timeout));
            true
        });
        self.is_any.store(!methods.is_empty(), Relaxed);
        self.is_any_overloaded.store(timeout.is_some(), Relaxed);

        (report, timeout)
    }

    #[cold]
    fn add(&self, load: Arc<MethodLoad>, is_overloaded: bool) {
        if is_overloaded {
            tracing::debug!(method = load.method, "a method is overloaded");
        }

        let mut state = self.state.lock();
        if !state.methods.iter().any(|other| Arc::ptr_eq(other, &load)) {
            state.methods.push(load);
        }
        self.is_any.store(true, Relaxed);
        self.is_any_overloaded.fetch_or(is_overloaded, Relaxed);
        let streams = state.streams.clone();
        drop(state);

        streams.values().filter_map(Weak::upgrade).for_each(|stream| stream.wake_driver());
    }
}

impl MethodLoad {
    pub(crate) fn new(method: &'static str) -> Arc<Self> {
        Arc::new(Self { method, state: Mutex::default() })
    }

    #[cold]
    fn record_bypass(&self) {
        self.state.lock().running.record_bypass();
    }
}

/// A handler that counts as running until its measurement [ends](Self::end).
pub(crate) struct Measurement {
    load: Arc<MethodLoad>,
    overloads: Arc<Overloads>,
    arrived: Instant,
    ahead: usize,
    slot: Slot,
}

impl Measurement {
    pub(crate) fn begin(load: &Arc<MethodLoad>, overloads: &Arc<Overloads>, arrived: Instant) -> Self {
        let running = &mut load.state.lock().running;
        running.latency_target = overloads.latency_target(|| load.method);
        let ahead = running.unanswered();
        let slot = running.insert(arrived);
        Self { load: load.clone(), overloads: overloads.clone(), arrived, ahead, slot }
    }

    /// Stops counting the handler as running, and records its outcome.
    pub(crate) fn end(self, code: Code, deadline: Option<Instant>, attempt: EndedAttempt) {
        let arrived = self.arrived;
        let ended = Instant::now();
        let is_ok = code == Code::Ok;
        let is_cancelled = attempt.is_cancelled;

        let mut state = self.load.state.lock();
        let State { running, meter, slow_requests } = &mut *state;
        let was_overloaded = meter.is_overloaded();

        // The loser of a hedge has not missed a deadline. Its reply counts as if it had not been cancelled, and
        // without a reply, it says nothing about the load.
        let is_abandoned = is_cancelled && !attempt.is_superseded;
        let is_sample = is_ok || !attempt.is_superseded;
        let sample = deadline.filter(|_| is_sample).map(|deadline| {
            // A successful reply to a cancelled attempt is still useful if the call is being retried. During
            // an overload, however, count the reply as late, so that the queue shrinks until calls no longer
            // need a second attempt.
            let serves_retry = is_ok && !was_overloaded && attempt.is_repeated;
            let is_wanted = ended < deadline && (!is_abandoned || serves_retry);
            let outcome = match (is_wanted, is_ok) {
                (true, _) => Outcome::InTime,
                (false, true) => Outcome::Late,
                (false, false) => Outcome::Missed,
            };
            Sample { arrived, ended, deadline, requests_ahead: Some(self.ahead), outcome }
        });

        let error = (!is_ok).then(|| ErrorClass::of_code(code));
        let sample = sample.filter(|sample| !sample.is_slow_failure(error, running.latency_target));

        running.remove(self.slot, sample.as_ref());
        if let Some(sample) = &sample {
            meter.record(sample, running.latency_target, running.count(ended));
        }

        let has_become_overloaded = meter.is_overloaded() && !was_overloaded;
        let has_become_slow =
            slow_requests.record(EndedRequest { arrived, ended, deadline, is_ok, is_cancelled });
        if has_become_overloaded || has_become_slow {
            drop(state);
            self.overloads.add(self.load, has_become_overloaded);
        }
    }
}
