//! Asking nodes after the call has started: those of a later [stage](crate::call::stage), and those that have
//! failed and are asked [again](crate::call::retry).
//!
//! The request is held back from such a node, and offered to its queue when its time has come.

use std::task::{Context, Waker};

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::call::description::Description;
use crate::call::feed::Feed;
use crate::call::flight::Call;
use crate::call::intercept::Own;
use crate::call::request::{Template, Timing, encode, fail, offer};
use crate::call::retry::Retries;
use crate::call::stage::{Stages, WouldDecide};
use crate::codec::payload::Payload;
use crate::error::{ErrorClass, Fault, NodeError, NodeErrorKind};
use crate::id::MessageId;
use crate::link::entry::{Look, RawReply};
use crate::link::queue::Awaits;

/// The part of a call that asks nodes later. It is polled when the call looks for replies.
pub(crate) struct Schedule {
    pub(super) requests: Requests,
    pub(super) plan: Plan,
}

/// Which nodes to ask when.
pub(super) enum Plan {
    Staged(Stages),
    Retried(Retries),
    /// All nodes were asked, and get a stream of requests.
    Upload(Feed),
}

/// The requests for the nodes of a call.
pub(super) struct Requests {
    pub(super) template: Template,
    shared: Result<Request, Fault>,
    /// What interceptors made of the request for each node, where it differs; empty if there are none.
    own: Vec<Option<Result<Request, Fault>>>,
}

/// An encoded request. If a node is in this process, also the request itself.
struct Request {
    encoded: Bytes,
    local: Option<Payload>,
    metadata: Option<Box<MetadataMap>>,
}

impl<Req, Resp> Description<Req, Resp> {
    /// The requests for all nodes, kept for those that are asked later.
    pub(super) fn requests(&self, own: &[Own<Req>]) -> Requests {
        let codec = &self.method.request;
        let has_local = self.targets.iter().any(|node| node.channel().is_local());
        let request = |message: &Req, metadata: Option<&MetadataMap>| {
            let encoded = codec.encoded(message).map_err(|error| self.unencodable(error))?;
            let local = has_local.then(|| (codec.keep)((codec.copy)(message), codec));
            Ok(Request { encoded, local, metadata: metadata.cloned().map(Box::new) })
        };
        let own_request = |own: &Own<Req>| {
            let (message, metadata) = self.own_or_shared(Some(own));
            match own {
                own if own.is_shared() => None,
                own if own.skipped => Some(Err(Fault::unsent(NodeErrorKind::Skipped, None))),
                _ => Some(request(message, metadata)),
            }
        };
        Requests {
            template: self.template(),
            shared: request(&self.request, self.options.metadata.as_deref()),
            own: own.iter().map(own_request).collect(),
        }
    }
}

impl Requests {
    /// The request for a node, or why there is none.
    fn of(&self, target: usize) -> &Result<Request, Fault> {
        self.own.get(target).and_then(Option::as_ref).unwrap_or(&self.shared)
    }

    /// Whether there is a request that can be sent to a node.
    pub(super) fn has(&self, target: usize) -> bool {
        self.of(target).is_ok()
    }

    /// Offers its request to a node, with the time that is left. If there is none, the call fails there.
    pub(super) fn offer<Resp>(&self, call: &mut Call<Resp>, id: MessageId, target: usize, now: Instant) {
        let node = call.target(target);
        let Request { encoded, local, metadata } = match self.of(target) {
            Ok(request) => request,
            Err(fault) => return fail(node, id, fault.clone()),
        };
        let (timing, metadata) = (Timing::new(call.deadline, now), metadata.as_deref());
        let body = if let Some(payload) = local.as_ref().filter(|_| node.channel().is_local()) {
            let len = self.template.outline(id, timing, metadata).encoded_len(encoded.len());
            self.template.local(payload.clone(), timing, metadata, len)
        } else {
            let write = |buf: &mut BytesMut| buf.extend_from_slice(encoded);
            encode(node, &self.template.outline(id, timing, metadata), encoded.len(), write)
        };
        let mut request = self.template.outgoing(id, body, Awaits::Reply, timing);
        if let Err(fault) = offer(node, &mut request, now) {
            fail(node, id, fault);
        }
        call.moved(target, request.place);
    }
}

impl Schedule {
    /// Takes a reply. `None` if it is a failure after which the node is asked again.
    pub(super) fn take<Resp>(&mut self, call: &Call<Resp>, reply: RawReply) -> Option<RawReply> {
        match &mut self.plan {
            Plan::Staged(_) => Some(reply),
            Plan::Upload(feed) => {
                feed.settled(reply.target);
                Some(reply)
            }
            Plan::Retried(retries) => retries.take(call, &self.requests, reply),
        }
    }

    /// Asks the nodes that are due, and has the call polled again when the next one is due.
    pub(super) fn poll<Resp>(&mut self, call: &mut Call<Resp>, cx: &mut Context<'_>) {
        match &mut self.plan {
            Plan::Staged(stages) => stages.poll(call, &self.requests, cx),
            Plan::Retried(retries) => retries.poll(call, &self.requests, cx),
            Plan::Upload(feed) => feed.poll(call.counts.successes, cx),
        }
    }

    /// Whether the call tries another node after this error.
    pub(super) fn fails_over(&self, error: &NodeError) -> bool {
        let is_failover = matches!(&self.plan, Plan::Staged(stages) if stages.is_failover());
        // Other nodes would say the same, unless this one lacks the method, as in a rolling upgrade.
        let is_answer = error.status().is_some_and(|status| ErrorClass::of(status) == ErrorClass::Permanent)
            && !error.fault().is_unhandled();
        is_failover && !is_answer && (self.requests.template.idempotent || !error.is_ambiguous())
    }

    /// The last answer of a node that is to be asked again.
    pub(super) fn last(&self, target: usize) -> Option<&Fault> {
        match &self.plan {
            Plan::Staged(_) | Plan::Upload(_) => None,
            Plan::Retried(retries) => retries.last(target),
        }
    }
}

impl<Resp> Call<Resp> {
    #[cold]
    pub(super) fn look_on_schedule(&mut self, waker: &Waker) -> Look {
        let Some(mut schedule) = self.schedule.take() else { return Look::Done };
        let look = loop {
            match self.look_for_replies(waker) {
                Look::Reply(reply) => {
                    if let Some(reply) = schedule.take(self, reply) {
                        break Look::Reply(reply);
                    }
                }
                Look::Wait => {
                    if self.id.is_some() && !self.is_late() {
                        // A node that fails at once wakes the call.
                        schedule.poll(self, &mut Context::from_waker(waker));
                    }
                    break Look::Wait;
                }
                Look::Done => break Look::Done,
            }
        };
        self.schedule = Some(schedule);
        look
    }

    /// Prepares to offer the request to a target from which it was held back. `None` if the request was not held back.
    pub(super) fn reopened(&self, target: usize, now: Instant) -> Option<MessageId> {
        self.id.filter(|_| self.with(|entry| entry.offered(target, now)) == Some(true))
    }

    /// Whether the call tries another node after this error.
    pub(crate) fn fails_over(&self, error: &NodeError) -> bool {
        self.schedule.as_ref().is_some_and(|schedule| schedule.fails_over(error))
    }

    /// Whether a node is asked again after an error that has come out of the interceptors.
    #[cold]
    pub(super) fn asks_again(&mut self, target: usize, error: &NodeError) -> bool {
        let Some(mut schedule) = self.schedule.take() else { return false };
        let again = match &mut schedule.plan {
            Plan::Retried(retries) if !error.was_left_out() => {
                retries.again(self, &schedule.requests, target, error)
            }
            _ => false,
        };
        self.schedule = Some(schedule);
        again
    }

    /// Has a staged call replace the nodes that have failed.
    #[cold]
    pub(super) fn replace(&mut self, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Some(Schedule { plan: Plan::Staged(stages), .. }) = self.schedule.as_deref_mut() {
            self.targets.with_ids(|ids| stages.selection.fit(ids, failed, rule));
        }
    }
}

#[cfg(test)]
mod tests;
