//! Reports to a stream's caller how long its requests are waiting, and why.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::link::router::serving::Request;
use crate::overload::admission::meter::{Meter, Outcome, SLOW_ANSWER_SHARE, Sample};
use crate::server::overload::load::Overloads;
use crate::server::session::Session;
use crate::server::session::delay::Delay;
use crate::util::alarm::earlier;
use crate::wire::LoadReport;

/// The number of reports sent per call timeout during an overload. If the load is twice the node's capacity,
/// the wait grows by `timeout / REPORTS_PER_TIMEOUT` from one report to the next.
const REPORTS_PER_TIMEOUT: u32 = 16;
/// The timer resolution.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// Reports to an idle caller become less frequent: the interval is the caller's idle time divided by this
/// number.
const REPORTS_PER_IDLE_TIME: u32 = 8;
/// The longest interval between reports, which matches the ping interval. A caller that is shedding all of
/// its calls also looks idle, and stays idle until it learns that the overload is over (G12).
const MAX_IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Reports that are only about slow methods are paced as if their callers had this timeout. That is one per
/// second, because a method can stay slow forever.
const SLOW_METHOD_PACE: Duration = Duration::from_secs(REPORTS_PER_TIMEOUT as u64);

pub(crate) struct Reporter {
    overloads: Arc<Overloads>,
    subscription: u64,
    /// Measures how long this stream's requests wait for their turn.
    turns: Meter,
    last_start: Option<Instant>,
    /// Whether any queued request has started well before its deadline. Until one has, waiting times are not
    /// measured, because the handlers may be hung, in which case a shorter queue would not help.
    has_queue_moved: bool,
    /// The last report sent to the caller.
    sent: LoadReport,
    sent_delay: Option<Delay>,
    schedule: Option<Schedule>,
    /// Whether the schedule is only for slow methods, so that an overload must not wait for it.
    has_slow_pace: bool,
    /// Whether the caller may still need a first report, to learn the latency targets.
    may_owe_targets: bool,
}

/// The schedule for the next report.
struct Schedule {
    timer: Pin<Box<Sleep>>,
    /// The number of handlers that had started at the last report.
    started: u64,
    /// When `started` last changed.
    idle_since: Instant,
    /// Whether the interval was lengthened because the caller is idle.
    is_stretched: bool,
}

impl Reporter {
    pub(crate) fn new(overloads: Arc<Overloads>, session: &Session) -> Self {
        Self {
            subscription: overloads.subscribe(Arc::downgrade(&session.outbox)),
            overloads,
            turns: Meter::default(),
            last_start: None,
            has_queue_moved: false,
            sent: LoadReport::default(),
            sent_delay: None,
            schedule: None,
            has_slow_pace: false,
            may_owe_targets: true,
        }
    }

    /// Whether [`poll`](Self::poll) has work to do even if no request is waiting.
    pub(crate) fn is_active(&self) -> bool {
        self.overloads.is_any()
            || self.schedule.is_some()
            || self.sent.handler_limit > 0
            || self.sent_delay.is_some()
            || self.may_owe_targets
    }

    /// Records that a request has received its turn. `waiting` is the number of requests still queued.
    pub(crate) fn record_turn(&mut self, request: &Request, now: Instant, waiting: usize) {
        let arrived = request.received_at;
        let last_start = self.last_start.replace(now);
        let Some(deadline) = request.deadline else { return };

        self.has_queue_moved =
            self.has_queue_moved || (now - arrived).div_duration_f64(deadline - arrived) < SLOW_ANSWER_SHARE;
        if !self.has_queue_moved {
            return;
        }

        // Assume that this handler will take as long as the previous one.
        let expected_duration = now - last_start.map_or(now, |start| start.max(arrived));
        let outcome = if now >= deadline {
            self.last_start = last_start;
            Outcome::Missed
        } else if deadline - now < expected_duration {
            Outcome::Late
        } else {
            Outcome::InTime
        };

        let sample = Sample { arrived, ended: now, deadline, requests_ahead: None, outcome };
        self.turns.record(&sample, self.overloads.latency_target(|| request.content.method()), waiting);
    }

    /// Records that a request has expired or was cancelled before its turn.
    pub(crate) fn record_loss(&mut self, request: &Request, now: Instant, waiting: usize) {
        let Some(deadline) = request.deadline else { return };
        let sample = Sample {
            arrived: request.received_at,
            ended: now,
            deadline,
            requests_ahead: None,
            outcome: Outcome::Missed,
        };
        self.turns.record(&sample, self.overloads.latency_target(|| request.content.method()), waiting);
    }

    /// Sends a report if one is due. `waiting` is the number of queued requests, and `started` is the number
    /// of handlers started so far.
    pub(crate) fn poll(
        &mut self,
        session: &Session,
        delay: Option<Delay>,
        waiting: usize,
        started: u64,
        cx: &mut Context<'_>,
    ) {
        if !session.supports_reports() {
            // The caller announces its features before its first request.
            self.may_owe_targets &= started == 0;
            return;
        }

        let targets = self.overloads.latency_targets();
        let owes_targets = self.may_owe_targets && targets.is_some_and(|targets| !targets.is_empty());
        self.may_owe_targets = targets.is_none();

        let handler_limit = if session.has_room_for_handler() { 0 } else { session.handler_limit as u64 };
        let is_due = match &mut self.schedule {
            Some(schedule) => {
                schedule.timer.as_mut().poll(cx).is_ready()
                    || schedule.is_stretched && schedule.started != started
                    || self.has_slow_pace
                        && (self.overloads.is_any_overloaded() || self.turns.is_overloaded())
            }
            None => self.overloads.is_any() || self.turns.is_overloaded(),
        };
        if !is_due && !owes_targets && handler_limit == self.sent.handler_limit && delay == self.sent_delay {
            return;
        }

        let now = Instant::now();
        let (mut report, mut timeout) = self.overloads.report(now);
        report.handler_limit = handler_limit;
        for (method, target) in targets.into_iter().flatten() {
            report.latency_targets.insert(method.clone(), LoadReport::micros(*target));
        }
        report.delay_cause = delay.map_or_default(|delay| delay.to_string());
        if let Some(estimate) = self.turns.estimate(waiting, now) {
            report.turn_wait = LoadReport::micros(estimate.wait_for_admission);
            report.longest_wait =
                report.longest_wait.saturating_add(LoadReport::micros(estimate.queue_delay));
            timeout = earlier(timeout, Some(estimate.effective_timeout));
        }

        let has_slow_methods = !report.method_latencies.is_empty();
        if self.has_slow_pace && timeout.is_some() {
            // An overload has begun. The caller's idle time before that must not delay its reports.
            self.schedule = None;
        }
        self.has_slow_pace = has_slow_methods && timeout.is_none();
        timeout = timeout.or(has_slow_methods.then_some(SLOW_METHOD_PACE));

        // Do not let reports pile up for a caller that is not reading. Try again later, and send the latest
        // one once there is room.
        if session.is_congested() {
            timeout.get_or_insert(Duration::ZERO);
        } else if report != self.sent {
            if handler_limit != self.sent.handler_limit {
                let peer = session.channel.address();
                tracing::debug!(
                    %peer,
                    is_reached = handler_limit > 0,
                    "reported the `max_concurrent_requests` state to the client"
                );
            }
            session.report(&report);
            self.sent = report;
            self.sent_delay = delay;
        }

        self.schedule = timeout.map(|timeout| self.schedule_next(timeout, started, now, cx));
    }

    /// Records that `report` was already sent to the caller in the response headers.
    pub(crate) fn assume_sent(&mut self, report: LoadReport) {
        if report != self.sent {
            self.sent = report;
            let timer = Box::pin(sleep(Duration::ZERO));
            self.schedule =
                Some(Schedule { timer, started: 0, idle_since: Instant::now(), is_stretched: false });
        }
    }

    fn schedule_next(&self, timeout: Duration, started: u64, now: Instant, cx: &mut Context<'_>) -> Schedule {
        let last = self.schedule.as_ref().filter(|last| last.started == started);
        let idle_since = last.map_or(now, |last| last.idle_since);
        let base_interval = (timeout / REPORTS_PER_TIMEOUT).max(MIN_INTERVAL);
        let idle_interval = ((now - idle_since) / REPORTS_PER_IDLE_TIME).min(MAX_IDLE_INTERVAL);

        let mut timer = Box::pin(sleep(base_interval.max(idle_interval)));

        if timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Schedule { timer, started, idle_since, is_stretched: idle_interval > base_interval }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.overloads.unsubscribe(self.subscription);
    }
}
