//! Measures how long the requests of each method wait within their handlers, across all clients.
//!
//! Handlers that finish at once have waited for nothing, and are not measured.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;

use crate::link::stream::outbox::Outbox;
use crate::overload::admission::meter::{Meter, Outcome, Sample};
use crate::server::handler::active::Active;
use crate::sync::Mutex;
use crate::wire::LoadReport;

/// The methods of a process that are overloaded, and the streams that have to report them.
#[derive(Default)]
pub(crate) struct Overloads {
    methods: Mutex<Vec<Arc<MethodLoad>>>,
    /// Whether `methods` has any. Each pass of each stream reads this.
    is_any: AtomicBool,
    streams: Mutex<Vec<Weak<Outbox>>>,
}

/// The running handlers of one method.
pub(crate) struct MethodLoad {
    method: &'static str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: usize,
    meter: Meter,
}

impl Overloads {
    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Relaxed)
    }

    /// Wakes the driver of this stream whenever an overload begins.
    pub(crate) fn subscribe(&self, stream: Weak<Outbox>) {
        let mut streams = self.streams.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
        }
        streams.push(stream);
    }

    /// The waits of the overloaded methods, and the shortest timeout of their callers.
    pub(crate) fn report(&self, now: Instant) -> (LoadReport, Option<Duration>) {
        let (mut report, mut timeout) = (LoadReport::default(), None);
        let mut methods = self.methods.lock();
        methods.retain(|load| {
            let State { running, meter } = &mut *load.state.lock();
            let Some(estimate) = meter.estimate(*running, now) else { return false };
            report
                .method_waits
                .insert(load.method.to_owned(), LoadReport::micros(estimate.wait_for_admission));
            report.longest_wait = report.longest_wait.max(LoadReport::micros(estimate.queue_delay));
            timeout = timeout.into_iter().chain([estimate.effective_timeout]).min();
            true
        });
        self.is_any.store(!methods.is_empty(), Relaxed);
        (report, timeout)
    }

    #[cold]
    fn add(&self, load: Arc<MethodLoad>) {
        tracing::debug!(method = load.method, "a method is overloaded");
        {
            let mut methods = self.methods.lock();
            methods.push(load);
            self.is_any.store(true, Relaxed);
        }
        let streams = self.streams.lock().clone();
        streams.iter().filter_map(Weak::upgrade).for_each(|stream| stream.wake_driver());
    }
}

impl MethodLoad {
    pub(crate) fn new(method: &'static str) -> Arc<Self> {
        Arc::new(Self { method, state: Mutex::default() })
    }
}

/// A handler that counts as running until this is dropped.
pub(crate) struct Measurement {
    load: Arc<MethodLoad>,
    overloads: Arc<Overloads>,
    request: Arc<Active>,
    arrived: Instant,
    ahead: usize,
}

impl Measurement {
    /// Returns `None` if an earlier attempt of the same call is still running: each call is measured once.
    pub(crate) fn begin(
        load: &Arc<MethodLoad>,
        overloads: &Arc<Overloads>,
        request: &Arc<Active>,
        arrived: Instant,
    ) -> Option<Self> {
        if request.session().has_other_attempt(request.facts().id, request.facts().turn) {
            return None;
        }
        let mut state = load.state.lock();
        let ahead = state.running;
        state.running += 1;
        Some(Self {
            load: load.clone(),
            overloads: overloads.clone(),
            request: request.clone(),
            arrived,
            ahead,
        })
    }

    /// `None` if the request has no deadline.
    fn sample(&self) -> Option<Sample> {
        let (session, facts, ended) = (self.request.session(), self.request.facts(), Instant::now());
        let (deadline, is_ok) = (facts.deadline?, self.request.code() == Code::Ok);
        // The reply to an attempt that was cancelled still counts if the call is trying again. Under overload, it is late
        // all the same, so that the queue shrinks until calls need no second attempt.
        let is_wanted = ended < deadline
            && (!session.is_cancelled(facts.id, facts.turn)
                || is_ok
                    && !self.load.state.lock().meter.is_overloaded()
                    && session.has_other_attempt(facts.id, facts.turn));
        let outcome = match (is_wanted, is_ok) {
            (true, _) => Outcome::InTime,
            (false, true) => Outcome::Late,
            (false, false) => Outcome::Missed,
        };
        Some(Sample { arrived: self.arrived, ended, deadline, requests_ahead: Some(self.ahead), outcome })
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        let sample = self.sample();
        let has_begun = {
            let State { running, meter } = &mut *self.load.state.lock();
            debug_assert!(*running > 0, "more handlers have ended than were started");
            *running -= 1;
            let was_overloaded = meter.is_overloaded();
            sample.inspect(|sample| meter.record(sample, *running));
            meter.is_overloaded() && !was_overloaded
        };
        if has_begun {
            self.overloads.add(self.load.clone());
        }
    }
}
