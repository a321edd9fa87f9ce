//! A call in flight together with the type of its replies: it decodes them, and passes them through interceptors and retries.

use std::sync::Arc;
use std::task::{Context, Waker};

use crate::call::flight::Flight;
use crate::call::intercept::ReplyChain;
use crate::call::schedule::Schedule;
use crate::call::stage::WouldDecide;
use crate::codec::MessageError;
use crate::codec::payload::Payload;
use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::link::calls::entry::{Entry, RawReply, ReplyPoll};
use crate::link::ids::Target;

pub(crate) struct Call<Resp> {
    pub(crate) flight: Flight,
    pub(super) decode_reply: fn(Payload) -> Result<Resp, MessageError>,
    pub(super) interceptors: Option<Box<dyn ReplyChain<Resp>>>,
    /// Set if the call sends more after its start: later stages, retries, or the chunks of an upload.
    pub(super) schedule: Option<Box<Schedule>>,
}

impl<Resp> Call<Resp> {
    /// Takes the next reply, or registers `waker` for it. If there is none, sends the stages, retries or chunks that are due.
    #[inline(always)]
    pub(super) fn poll_raw_reply(&mut self, rule: WouldDecide<'_>, waker: &Waker) -> ReplyPoll {
        match &mut self.schedule {
            Some(schedule) => {
                schedule.poll_reply_or_send_due(&mut self.flight, rule, &mut Context::from_waker(waker))
            }
            None => self.flight.poll_reply(waker),
        }
    }

    /// Decodes a reply, runs the interceptors on it, and counts the result. Returns `None` if the result is withheld
    /// from the caller.
    #[inline]
    pub(super) fn decode_and_intercept(
        &mut self,
        RawReply { target, result }: RawReply,
    ) -> Option<Result<Resp, NodeError>> {
        let reply = match result.map(self.decode_reply) {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(self.record_decode_failure(target, error)),
            Err(fault) => Err(self.flight.node_error(target, fault)),
        };
        if let Some(telemetry) = &mut self.flight.telemetry {
            telemetry.record_result(self.flight.targets.get(target.index()), reply.as_ref().err());
        }
        self.intercept_and_count(target, reply)
    }

    #[cold]
    fn record_decode_failure(&self, target: Target, error: MessageError) -> NodeError {
        // The entry counted the reply as a success when it arrived, so correct its tally.
        self.flight.with_entry(Entry::recount_success_as_failure);
        let node = self.flight.node(target);
        node.counters().record_failure(NodeErrorKind::Decode);
        Fault::sent(NodeErrorKind::Decode, Some(Arc::new(error.of(self.flight.method)))).into_node_error(node)
    }

    /// Passes a reply or error through the interceptors, and counts the result. Returns `None` if an interceptor has
    /// filtered out a streamed reply, or the request will be retried.
    #[inline]
    pub(super) fn intercept_and_count(
        &mut self,
        target: Target,
        mut reply: Result<Resp, NodeError>,
    ) -> Option<Result<Resp, NodeError>> {
        if let Some(chain) = &mut self.interceptors {
            reply = chain.receive(self.flight.node(target), reply, !self.flight.is_streaming())?;
            if let (Err(error), Some(schedule)) = (&reply, &mut self.schedule)
                && schedule.try_retry(&self.flight, target, error)
            {
                return None;
            }
        }
        #[cfg(feature = "testing")]
        if let Err(error) = &mut reply {
            self.flight.attach_request(target, error);
        }
        self.flight.count_result(target, reply.is_ok());
        Some(reply)
    }

    /// Takes an error for each node that had not answered when the call was closed for the reason `kind`.
    pub(super) fn take_unanswered_errors(&mut self, kind: &NodeErrorKind) -> Vec<(Target, NodeError)> {
        self.flight
            .take_unanswered_errors(kind, &|target| self.schedule.as_ref()?.last_fault(target).cloned())
    }

    /// Returns flow-control credit to a node once the caller has read its streamed reply. After an overrun error,
    /// cancels the node's request instead.
    #[inline(never)]
    pub(super) fn return_credit_or_cancel_overrun(&self, reply: &RawReply) {
        match (&reply.result, self.flight.id()) {
            (Ok(_), _) => self.send_credit(reply.target, Entry::grant_after_read),
            (Err(fault), Some(id)) if matches!(fault.kind, NodeErrorKind::Overrun) => {
                self.flight
                    .node(reply.target)
                    .channel()
                    .withdraw_or_cancel(id, self.flight.queue_place(reply.target));
            }
            (Err(_), _) => {}
        }
    }

    /// Of the streamed replies that the caller has not taken, keeps only the newest of each node from now on.
    pub(super) fn keep_only_newest_replies(&self) {
        if self.flight.is_streaming() {
            self.flight.with_entry(Entry::keep_only_newest_replies);
            Target::all(self.flight.node_count())
                .for_each(|target| self.send_credit(target, Entry::take_due_credit));
        }
    }

    /// Sends a node the flow-control credit for replies that `take_credit` computes from the call's entry, if any.
    fn send_credit(&self, target: Target, take_credit: fn(&mut Entry, Target) -> Option<u64>) {
        if let Some((id, credit)) =
            self.flight.id().zip(self.flight.with_entry(|entry| take_credit(entry, target)).flatten())
        {
            self.flight.node(target).channel().grant_reply_credit(id, credit);
        }
    }
}
