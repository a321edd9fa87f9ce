//! Sends, and times out, the requests of a call with stages or retries, whenever its [`Scheduler`] says so.

use std::mem;
use std::pin::Pin;
use std::task::Context;

use smallvec::{SmallVec, smallvec};
use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::call::flight::Flight;
use crate::call::prepared::PreparedRequests;
use crate::call::schedule::reconnects::Reconnects;
use crate::call::scheduler::{Scheduler, Step};
use crate::error::{ErrorClass, Fault, NodeError, NodeErrorKind};
use crate::id::{MessageId, NodeId};
use crate::link::calls::entry::{Progress, RawReply};
use crate::link::ids::Target;
use crate::transport::TransportError;

pub(in crate::call) struct Attempts {
    pub(in crate::call) scheduler: Scheduler,
    requests: PreparedRequests,
    /// For each target, whether it may have executed the last attempt: it has replied, or its error was ambiguous.
    may_have_run: SmallVec<[bool; 8]>,
    /// Present if the call is a failover with `wait_for_ready`. Its requests do not wait in the queue of one node, because another node
    /// may be up, or come back first. The call defers the nodes that are down, and waits for all of them at once.
    reconnects: Option<Reconnects>,
    /// Wakes a call that waits for a retry when its nodes are closed.
    pool_closing: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Attempts {
    /// Takes over a call that has just been registered. If it is staged, queues the requests of its first stage. Otherwise, it has
    /// asked all its nodes already.
    pub(in crate::call) fn start(
        mut scheduler: Scheduler,
        mut requests: PreparedRequests,
        flight: &mut Flight,
    ) -> Self {
        let has_other_nodes = scheduler.is_failover() && flight.node_count() > 1;
        let defers_down_nodes = has_other_nodes && mem::take(&mut requests.template.wait_for_ready);
        let reconnects = defers_down_nodes.then(|| Reconnects::new(flight));
        let waits_in_first_queue = reconnects.as_ref().is_some_and(Reconnects::waits_in_first_queue);
        requests.template.wait_for_ready |= waits_in_first_queue;
        let now = flight.started;
        for target in Target::all(flight.node_count()) {
            if scheduler.stages.is_none() {
                scheduler.watch_attempt(target.index(), now);
            } else if !requests.has_request_for(target) {
                // It was skipped or could not be encoded, and fails at once.
                requests.offer(flight, target, now);
            }
        }
        for (index, _) in scheduler.take_stage(flight.success_and_failure_counts()) {
            scheduler.watch_attempt(index, now);
            requests.offer(flight, Target::at(index), now);
        }
        requests.template.wait_for_ready &= !waits_in_first_queue;
        let may_have_run = smallvec![false; flight.node_count()];
        Self { scheduler, requests, may_have_run, reconnects, pool_closing: None }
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
            self.try_defer_until_ready(flight, target, fault)
                || self.try_retry(flight, target, &fault.clone().into_node_error(flight.node(target)))
        })
    }

    fn try_defer_until_ready(&mut self, flight: &Flight, target: Target, fault: &Fault) -> bool {
        // If the node ends a second stream with an error while it has the request, the request may be the cause.
        let is_suspect = matches!(fault.kind, NodeErrorKind::ConnectionLost)
            && fault.source.as_ref().is_some_and(TransportError::is_recurring_source)
            && self.scheduler.last_failure(target.index()).is_some_and(|(last, _)| last.is_ambiguous());
        self.waits_after(fault) && !is_suspect && self.try_defer(flight, target, fault)
    }

    /// Keeps a node that has refused the call, if a node that was down is still to be asked. A leader that restarts may no longer be
    /// the leader when it is back, so the call then asks the others again.
    fn try_defer_behind_down_node(&mut self, flight: &Flight, target: Target, fault: &Fault) -> bool {
        let deferred = self.scheduler.stages.as_ref().map_or(&[][..], |stages| stages.selection.deferred());
        deferred.iter().any(|index| self.was_down(*index))
            && !self.waits_after(fault)
            && self.try_defer(flight, target, fault)
    }

    /// Keeps the request for a node, to send it again when a node that was down is back. Returns false if that is not safe.
    fn try_defer(&mut self, flight: &Flight, target: Target, fault: &Fault) -> bool {
        let is_deferred = self.may_ask_again(flight, target);
        if is_deferred {
            self.scheduler.defer_until_ready(target.index(), fault);
            self.hold_request(flight, target);
        }
        is_deferred
    }

    fn was_down(&self, index: usize) -> bool {
        self.scheduler.last_failure(index).is_some_and(|(fault, _)| self.waits_after(fault))
    }

    /// Whether the fault says that the node is down, and the call waits for such nodes.
    fn waits_after(&self, fault: &Fault) -> bool {
        self.reconnects.is_some()
            && matches!(fault.kind, NodeErrorKind::Unavailable | NodeErrorKind::ConnectionLost)
    }

    /// Schedules another attempt after this error, if one is wanted and safe. Returns whether it did. A failover decides that later, in
    /// [`try_fail_over`](Self::try_fail_over), because its hint has to see each error.
    pub(in crate::call) fn try_retry(&mut self, flight: &Flight, target: Target, error: &NodeError) -> bool {
        !self.scheduler.is_failover() && self.try_ask_again(flight, target, error, false)
    }

    /// Returns whether a failover goes on after this error of `node`. If so, it asks the `hinted` node next, unless it has asked it in
    /// this round already.
    pub(in crate::call) fn try_fail_over(
        &mut self,
        flight: &mut Flight,
        node: NodeId,
        error: &NodeError,
        hinted: Option<NodeId>,
    ) -> bool {
        // A permanent error would be the same at other nodes, unless this node lacks the method, as in a rolling upgrade.
        let is_answer = error.status().is_some_and(|status| ErrorClass::of(status) == ErrorClass::Permanent)
            && !error.fault().is_unhandled();
        if is_answer && hinted.is_none() || error.is_ambiguous() && !self.requests.template.idempotent {
            return false;
        }
        let index_of = |id| flight.targets.iter().position(|node| node.id() == id);
        if let (Some(index), Some(stages)) = (hinted.and_then(index_of), &mut self.scheduler.stages) {
            stages.selection.ask_next(index);
        }
        if let Some(index) = index_of(node)
            && !error.was_left_out()
            && (self.try_ask_again(flight, Target::at(index), error, hinted.is_some())
                || self.try_defer_behind_down_node(flight, Target::at(index), error.fault()))
        {
            // The reader has counted the error as final.
            flight.result_counts.failures -= 1;
        }
        true
    }

    fn try_ask_again(&mut self, flight: &Flight, target: Target, error: &NodeError, has_hint: bool) -> bool {
        let take_token = || flight.try_take_retry_token(target);
        let is_asked_again = self.may_ask_again(flight, target)
            && self.scheduler.try_retry(target.index(), error, has_hint, &take_token);
        if is_asked_again {
            self.hold_request(flight, target);
        }
        is_asked_again
    }

    /// Whether another attempt at this node is safe and possible.
    fn may_ask_again(&self, flight: &Flight, target: Target) -> bool {
        (self.requests.template.idempotent || !self.may_have_run[target.index()])
            && self.requests.has_request_for(target)
            && flight.id().is_some()
            && !flight.node(target).channel().pool().closing().is_cancelled()
    }

    fn hold_request(&self, flight: &Flight, target: Target) {
        flight.with_entry(|entry| entry.reopen_for_retry(target, self.may_have_run[target.index()]));
    }

    /// The fault to report for a node that was to be asked again, when the call ends for the reason `kind`.
    pub(in crate::call) fn fault_of_held_request(
        &self,
        target: Target,
        kind: &NodeErrorKind,
    ) -> Option<Fault> {
        let (fault, _) = self.scheduler.last_failure(target.index())?;
        if self.waits_after(fault) && matches!(kind, NodeErrorKind::DeadlineExceeded) {
            return Some(Fault { kind: kind.clone(), ..fault.clone() });
        }
        // A failover has reported all other faults already.
        (self.waits_after(fault) || !self.scheduler.is_failover()).then(|| fault.clone())
    }

    /// Takes the steps that are due, until the scheduler has set its timer for the next.
    pub(super) fn poll(&mut self, flight: &mut Flight, cx: &mut Context<'_>) {
        let Some(id) = flight.id() else { return };
        if let Some(reconnects) = &mut self.reconnects {
            reconnects.leave_first_queue_if_other_node_is_back(flight, id, cx);
        }
        loop {
            self.fail_retries_if_closing(flight, cx);
            let steps = self.scheduler.poll_steps(flight.success_and_failure_counts(), cx);
            if steps.is_empty() && !self.recall_reconnected_node(flight, cx) {
                return;
            }
            for (index, step) in steps {
                match step {
                    Step::Start => self.start_attempt(flight, id, Target::at(index)),
                    Step::TimeOut => self.time_out_attempt(flight, id, Target::at(index)),
                }
            }
        }
    }

    fn start_attempt(&mut self, flight: &mut Flight, id: MessageId, target: Target) {
        let (node, now) = (flight.node(target), Instant::now());
        if let Some((fault, backoff)) = self.scheduler.last_failure(target.index()) {
            node.channel().forget_deferred_cancellation(id);
            if let Some(telemetry) = flight.telemetry.as_deref().filter(|_| !self.waits_after(fault)) {
                telemetry.record_retry(&fault.clone().into_node_error(node), *backoff);
            }
        }
        self.scheduler.watch_attempt(target.index(), now);
        self.requests.offer_held_request(flight, target, now);
    }

    /// Fails an attempt that has taken too long, and withdraws or cancels its request.
    fn time_out_attempt(&self, flight: &Flight, id: MessageId, target: Target) {
        let channel = flight.node(target).channel();
        if flight.with_entry(|entry| entry.progress(target)) == Some(Progress::Queued) {
            channel.withdraw(id, flight.queue_place(target));
        }
        if channel.pool().pending().time_out_attempt(id, channel.ordinal()) {
            channel.cancel(id);
        }
        self.scheduler.record_timed_out_attempt(channel.counters());
    }

    /// If the call has only deferred nodes left, and one that was down is back, makes that node due, and after it those that have refused
    /// meanwhile. Returns whether it did.
    fn recall_reconnected_node(&mut self, flight: &Flight, cx: &mut Context<'_>) -> bool {
        let (true, Some(stages)) = (self.reconnects.is_some(), &self.scheduler.stages) else { return false };
        let counts = flight.success_and_failure_counts();
        let (down, mut due): (Vec<usize>, Vec<usize>) =
            stages.awaited_nodes(counts).iter().partition(|index| self.was_down(**index));
        let is_back =
            |index: &usize| self.reconnects.as_mut().is_some_and(|nodes| nodes.is_back(flight, *index, cx));
        let Some(index) = down.into_iter().find(is_back) else { return false };
        due.insert(0, index);
        self.scheduler.stages.iter_mut().for_each(|stages| stages.recall(&due, counts));
        true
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
