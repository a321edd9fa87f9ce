//! Asks nodes again after transient failures.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;

use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::call::flight::Flight;
use crate::call::prepared::PreparedRequests;
use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::link::calls::entry::{Progress, RawReply};
use crate::link::calls::options::Retry;
use crate::link::ids::Target;
use crate::link::node::members::Targets;

/// The retries of one call.
pub(super) struct Retries {
    policy: Retry,
    requests: PreparedRequests,
    /// The attempts at each node, indexed by target.
    attempts_by_target: Vec<Attempts>,
    /// Wakes the call for its next retry or attempt timeout; `None` until the first is scheduled.
    alarm: Option<Alarm>,
    /// A seeded source of jitter, for tests that must be reproducible.
    jitter_rng: Option<fastrand::Rng>,
}

/// The retry state of a call's request to one node.
#[derive(Clone, Default)]
struct Attempts {
    /// How many attempts have failed and were followed by another.
    retried_failures: u32,
    last_fault: Option<Fault>,
    /// When the next attempt begins.
    next_attempt_at: Option<Instant>,
    /// When the current attempt times out.
    attempt_deadline: Option<Instant>,
    /// Whether the node may have executed the last attempt: it has replied, or its error was ambiguous.
    may_have_run: bool,
}

/// Wakes the call when an attempt is due or times out, or when the nodes are closed.
struct Alarm {
    timer: Pin<Box<Sleep>>,
    pool_closing: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Retries {
    /// The retries of a call that starts now, and has at least one target.
    pub(super) fn new(policy: Retry, targets: &Targets, requests: PreparedRequests) -> Self {
        let first =
            Attempts { attempt_deadline: policy.attempt_deadline(Instant::now()), ..Attempts::default() };
        let rng = targets.get(0).channel().pool().options().jitter_seed.map(fastrand::Rng::with_seed);
        Self {
            policy,
            requests,
            attempts_by_target: vec![first; targets.len()],
            alarm: None,
            jitter_rng: rng,
        }
    }

    /// Records the answer of a node. Returns true if it is a failure after which the node is asked again.
    pub(super) fn retry_if_failed(&mut self, flight: &Flight, reply: &RawReply) -> bool {
        let (target, fault) = (reply.target, reply.result.as_ref().err());
        let attempts = &mut self.attempts_by_target[target.index()];
        (attempts.attempt_deadline, attempts.may_have_run) = (None, fault.is_none_or(Fault::is_ambiguous));
        fault.is_some_and(|fault| {
            self.try_retry(flight, target, &fault.clone().into_node_error(flight.node(target)))
        })
    }

    /// Schedules another attempt after this error, if one is wanted and safe. Returns whether it did.
    pub(super) fn try_retry(&mut self, flight: &Flight, target: Target, error: &NodeError) -> bool {
        let attempts = &mut self.attempts_by_target[target.index()];
        let is_wanted = self.policy.wants_retry(error, attempts.retried_failures + 1)
            && (self.requests.template.idempotent || !attempts.may_have_run)
            && self.requests.has_request_for(target)
            && !flight.node(target).channel().pool().closing().is_cancelled()
            && flight.try_take_retry_token(target);
        if !is_wanted
            || flight.with_entry(|entry| entry.reopen_for_retry(target, attempts.may_have_run)).is_none()
        {
            return false;
        }
        attempts.retried_failures += 1;
        let jitter = self.jitter_rng.as_mut().map_or_else(fastrand::f64, fastrand::Rng::f64);
        let wait = self.policy.retry_delay(attempts.retried_failures, jitter);
        if let Some(telemetry) = &flight.telemetry {
            telemetry.record_retry(error, wait);
        }
        attempts.last_fault = Some(error.fault().clone());
        attempts.next_attempt_at = Some(Instant::now() + wait);
        true
    }

    /// Fails attempts that have timed out, and begins retries that are due. Sets a timer for the next such event.
    pub(super) fn poll(&mut self, flight: &mut Flight, cx: &mut Context<'_>) {
        while let Some(next) = self
            .attempts_by_target
            .iter()
            .filter_map(|node| node.next_attempt_at.or(node.attempt_deadline))
            .min()
        {
            let closing = || flight.targets.get(0).channel().pool().closing().clone();
            let alarm = self.alarm.get_or_insert_with(|| Alarm {
                timer: Box::pin(sleep_until(next)),
                pool_closing: Box::pin(closing().cancelled_owned()),
            });
            alarm.timer.as_mut().reset(next);
            let is_closing = alarm.pool_closing.as_mut().poll(cx).is_ready();
            if !is_closing && alarm.timer.as_mut().poll(cx).is_pending() {
                return;
            }
            let now = Instant::now();
            let is_due = |at: &mut Instant| is_closing || *at <= now;
            for (target, attempts) in Target::all(flight.node_count()).zip(&mut self.attempts_by_target) {
                // While the pool closes, each channel fails its own requests, so the attempt need not be timed out
                // here.
                if attempts.attempt_deadline.take_if(is_due).is_some() && !is_closing {
                    time_out_attempt(flight, target);
                }
                if attempts.next_attempt_at.take_if(is_due).is_none() {
                    continue;
                }
                if !is_closing {
                    attempts.attempt_deadline = self.policy.attempt_deadline(now);
                    if let Some(id) = flight.id() {
                        flight.node(target).channel().forget_deferred_cancellation(id);
                    }
                    self.requests.offer_held_request(flight, target, now);
                } else if let Some(id) = flight.id() {
                    flight.with_entry(|entry| entry.release_held_request(target, now));
                    flight.node(target).channel().fail(id, Fault::unsent(NodeErrorKind::Closed, None));
                }
            }
        }
    }

    /// The last failure of a node that is waiting for a retry.
    pub(super) fn last_fault(&self, target: Target) -> Option<&Fault> {
        self.attempts_by_target[target.index()].last_fault.as_ref()
    }
}

/// Fails an attempt that has taken too long, and withdraws or cancels its request.
fn time_out_attempt(flight: &Flight, target: Target) {
    let (Some(id), channel) = (flight.id(), flight.node(target).channel()) else { return };
    if flight.with_entry(|entry| entry.progress(target)) == Some(Progress::Queued) {
        channel.withdraw(id, flight.queue_place(target));
    }
    if channel.pool().pending().time_out_attempt(id, channel.ordinal()) {
        channel.cancel(id);
    }
}
