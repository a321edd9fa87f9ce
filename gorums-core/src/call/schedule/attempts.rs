//! Sends, and times out, the requests of a call with stages or retries, whenever its [`Scheduler`] says so.

use std::pin::Pin;
use std::task::Context;

use smallvec::{SmallVec, smallvec};
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::call::flight::Flight;
use crate::call::prepared::PreparedRequests;
use crate::call::scheduler::{Scheduler, Step};
use crate::error::{ErrorClass, Fault, NodeError, NodeErrorKind};
use crate::id::NodeId;
use crate::link::calls::entry::{Progress, RawReply};
use crate::link::ids::Target;

pub(in crate::call) struct Attempts {
    pub(in crate::call) scheduler: Scheduler,
    requests: PreparedRequests,
    /// For each target, whether it may have executed the last attempt: it has replied, or its error was ambiguous.
    may_have_run: SmallVec<[bool; 8]>,
    /// Wakes a call that waits for a retry when its nodes are closed.
    pool_closing: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Attempts {
    /// Takes over a call that has just started. If it has retries, it has asked all its nodes, so their attempts are watched.
    pub(in crate::call) fn new(
        mut scheduler: Scheduler,
        requests: PreparedRequests,
        flight: &Flight,
    ) -> Self {
        (0..flight.node_count()).for_each(|index| scheduler.watch_attempt(index, flight.started));
        Self { scheduler, requests, may_have_run: smallvec![false; flight.node_count()], pool_closing: None }
    }

    /// Queues the requests of the first stage. Nodes whose request was skipped or could not be encoded fail at once.
    pub(in crate::call) fn offer_first_stage(&mut self, flight: &mut Flight) {
        let first_stage = self.scheduler.take_stage(flight.success_and_failure_counts());
        let now = flight.started;
        for target in Target::all(flight.node_count()) {
            if !self.requests.has_request_for(target) {
                self.requests.offer(flight, target, now);
            }
        }
        first_stage.iter().for_each(|(index, _)| self.requests.offer(flight, Target::at(*index), now));
    }

    /// Records the answer of a node. Returns true if it is a failure after which the node is asked again.
    pub(super) fn retry_if_failed(&mut self, flight: &Flight, reply: &RawReply) -> bool {
        let (target, fault) = (reply.target, reply.result.as_ref().err());
        self.scheduler.end_attempt(target.index());
        if fault.is_none() && self.scheduler.is_failover() {
            flight.node(target).counters().latency.forget_unanswered_failover();
        }
        self.may_have_run[target.index()] = fault.is_none_or(Fault::is_ambiguous);
        fault.is_some_and(|fault| {
            self.try_retry(flight, target, &fault.clone().into_node_error(flight.node(target)))
        })
    }

    /// Schedules another attempt after this error, if one is wanted and safe. Returns whether it did.
    pub(in crate::call) fn try_retry(&mut self, flight: &Flight, target: Target, error: &NodeError) -> bool {
        let may_have_run = self.may_have_run[target.index()];
        let delay = self.scheduler.try_retry(target.index(), error, || {
            (self.requests.template.idempotent || !may_have_run)
                && self.requests.has_request_for(target)
                && !flight.node(target).channel().pool().closing().is_cancelled()
                && flight.try_take_retry_token(target)
                && flight.with_entry(|entry| entry.reopen_for_retry(target, may_have_run)).is_some()
        });
        if let (Some(delay), Some(telemetry)) = (delay, &*flight.telemetry) {
            telemetry.record_retry(error, delay);
        }
        delay.is_some()
    }

    /// Returns whether the call is a failover that goes on after this error. If so, it asks the `hinted` node next, unless it has
    /// asked it already.
    pub(in crate::call) fn try_fail_over(
        &mut self,
        flight: &Flight,
        error: &NodeError,
        hinted: Option<NodeId>,
    ) -> bool {
        if let Some(node) = flight.targets.iter().position(|node| Some(node.id()) == hinted) {
            self.scheduler.ask_next(node);
        }
        // A permanent error would be the same at other nodes, unless this node lacks the method, as in a rolling upgrade.
        let is_answer = error.status().is_some_and(|status| ErrorClass::of(status) == ErrorClass::Permanent)
            && !error.fault().is_unhandled();
        self.scheduler.is_failover()
            && (hinted.is_some() || !is_answer)
            && (self.requests.template.idempotent || !error.is_ambiguous())
    }

    /// Takes the steps that are due, until the scheduler has set its timer for the next.
    pub(super) fn poll(&mut self, flight: &mut Flight, cx: &mut Context<'_>) {
        let Some(id) = flight.id() else { return };
        loop {
            self.fail_retries_if_closing(flight, cx);
            let steps = self.scheduler.poll_steps(flight.success_and_failure_counts(), cx);
            if steps.is_empty() {
                return;
            }
            let now = Instant::now();
            for (index, step) in steps {
                let target = Target::at(index);
                if step == Step::TimeOut {
                    time_out_attempt(flight, target);
                    continue;
                }
                if self.scheduler.last_fault(index).is_some() {
                    flight.node(target).channel().forget_deferred_cancellation(id);
                }
                self.scheduler.watch_attempt(index, now);
                self.requests.offer_held_request(flight, target, now);
            }
        }
    }

    /// While the pool closes, each channel fails its own requests. That leaves those that wait for a retry.
    fn fail_retries_if_closing(&mut self, flight: &Flight, cx: &mut Context<'_>) {
        let closing = || Box::pin(flight.targets.get(0).channel().pool().closing().clone().cancelled_owned());
        let is_closing = || self.pool_closing.get_or_insert_with(closing).as_mut().poll(cx).is_ready();
        for (index, step) in self.scheduler.cancel_retries_if(is_closing) {
            if let (Step::Start, Some(id), target) = (step, flight.id(), Target::at(index)) {
                flight.with_entry(|entry| entry.release_held_request(target, Instant::now()));
                flight.node(target).channel().fail(id, Fault::unsent(NodeErrorKind::Closed, None));
            }
        }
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
