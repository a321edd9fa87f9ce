//! The way of a request through its channel: it is offered, sent and answered, or it is withdrawn or fails.
//!
//! Each step updates the record of the request. That record is in the entry of its call or, if the call has already succeeded,
//! in the [ledger](crate::link::endpoint::ledger) of the node. Always look in this order, because records move from the first to the second.

use std::cell::LazyCell;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{Channel, drops, wake};
use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind, Source};
use crate::id::MessageId;
use crate::link::calls::entry::Incoming;
use crate::link::calls::pending::{LateAnswer, SentCalls};
use crate::link::ids::{Epoch, Place};
use crate::link::outbox::Outbox;
use crate::link::queue::{Awaits, Holder, Outgoing, Push};
use crate::wire::signal::Signal;

impl Channel {
    /// Offers a request to the queue, without waiting.
    #[inline(always)]
    pub(crate) fn offer(self: &Arc<Self>, request: &mut Outgoing, now: Instant) -> Result<(), Fault> {
        if !self.is_up() {
            self.redial_if_metadata_is_renewed();
        }
        let pushed = self.queue.lock().push(request, now);
        match pushed {
            Push::Queued(waker) => wake(waker),
            Push::Dropped(dropped, waker) => {
                wake(waker);
                // A dropped message may have been longer than the one that took its place.
                self.make_room(|_| ());
                self.complete_dropped_one_way(&dropped);
                drops::on_message_dropped(self);
            }
            Push::Refused(kind, source) => {
                if matches!(kind, NodeErrorKind::Unavailable) {
                    self.record_demand();
                }
                self.counters().record_failure(kind.clone());
                return Err(Fault::unsent(kind, source));
            }
        }
        Ok(())
    }

    /// Records that a request from the queue goes out on the stream `epoch`. Returns whether a caller waits for it, or
    /// `None` if it must not be sent: it has expired, or was withdrawn at the last moment.
    #[inline(always)]
    pub(crate) fn mark_sent(&self, request: &Outgoing, epoch: Epoch) -> Option<bool> {
        if request.holder == Holder::Nobody {
            return None;
        }
        if request.is_awaited() && self.pool.pending().mark_sent(request.id, self.ordinal, epoch) {
            return Some(true);
        }
        if request.is_awaited() && self.queue.lock().fail_if_withdrawn(request.id) {
            return None;
        }
        if request.awaits != Awaits::Nothing {
            self.endpoint.ledger().mark_sent(request.id, epoch);
        }
        Some(false)
    }

    /// Takes the next chunks of an upload that can go out on `stream`.
    #[cold]
    pub(crate) fn take_upload_chunks(&self, stream: &Outbox) -> Vec<Bytes> {
        let (pieces, begun) = self.uploads.take_sendable_chunks(stream);
        if let Some(id) = begun {
            self.pool.pending().with_entry(id, |entry| entry.record_chunks_sent(self.ordinal));
        }
        pieces
    }

    /// Withdraws a request if it is still queued, and otherwise cancels it at the node.
    pub(crate) fn withdraw_or_cancel(&self, id: MessageId, place: Option<Place>) {
        if !self.withdraw(id, place) {
            self.cancel(id);
        }
    }

    /// Tells the node to stop working on a request. Streams that have not carried the request ignore this.
    pub(crate) fn cancel(&self, id: MessageId) {
        self.uploads.remove(id);
        self.record_straggler_missed(id, &|| &"it was cancelled");
        self.stream_outboxes().for_each(|stream| stream.cancel(id));
        if self.is_closed() {
            // The stream may have stayed open only for this request.
            self.wake_tasks();
        }
    }

    /// Call this before a retry. All attempts have the same id, so a cancellation that is sent after the retry would end it, too.
    pub(crate) fn forget_deferred_cancellation(&self, id: MessageId) {
        self.stream_outboxes().for_each(|stream| stream.forget_deferred_cancellation(id));
    }

    /// Removes a request from the queue. Returns false if it is no longer there; a request that the driver has just
    /// dequeued may then still be sent.
    pub(crate) fn withdraw(&self, id: MessageId, place: Option<Place>) -> bool {
        self.uploads.remove(id);
        let is_withdrawn = self.make_room(|queue| queue.withdraw(id, place));
        if is_withdrawn {
            self.record_straggler_missed(id, &|| &"it was withdrawn");
        }
        is_withdrawn
    }

    /// Lets the node send more replies to a streaming call. Streams that have not carried the call ignore this.
    pub(crate) fn grant_reply_credit(&self, id: MessageId, credit: u64) {
        self.stream_outboxes()
            .filter(|stream| stream.supports_credit())
            .for_each(|stream| stream.push_signal(id, &Signal::Credit(credit)));
    }

    /// Delivers a streamed reply from the node, or the end of its stream. Returns false if no call waits for it.
    pub(crate) fn deliver(&self, id: MessageId, incoming: Incoming, now: Instant) -> bool {
        debug_assert!(!matches!(incoming, Incoming::Failure(_)), "failures go through `deliver_fault`");
        let delivered = self.pool.pending().deliver(id, self.ordinal, || incoming, now);
        delivered.map_err(|late| self.record_late_reply(id, &late, now)).is_ok()
    }

    /// Like [`deliver`](Self::deliver) for a failure. `method` is empty if it is not known.
    ///
    /// The fault is only made if somebody looks at it, because a slow node fails thousands of stragglers at once.
    pub(crate) fn deliver_fault(
        &self,
        id: MessageId,
        method: &str,
        make_fault: &dyn Fn() -> Fault,
        now: Instant,
    ) -> bool {
        self.uploads.remove(id);
        let delivered =
            self.pool.pending().deliver(id, self.ordinal, || Incoming::Failure(make_fault()), now);
        let Err(late) = delivered else { return true };
        let fault = LazyCell::new(make_fault);
        // The ledger forgets a one-way message once it is sent, so its refusal is no straggler's.
        if !self.record_straggler_missed(id, &|| &fault.kind)
            && let NodeErrorKind::Status(status) = &fault.kind
        {
            self.record_if_refused_one_way(id, method, status, now);
        }
        self.counters().record_late_reply();
        if let Some(request) = late.request_start.filter(|_| !fault.is_unhandled()) {
            self.counters().record_error_reply(request, now);
        }
        false
    }

    /// Like [`deliver`](Self::deliver) for a status with this `code`. `OK` ends a stream of replies.
    pub(crate) fn deliver_status(
        &self,
        id: MessageId,
        method: &str,
        code: Code,
        make_status: impl Fn() -> Status,
        now: Instant,
    ) -> bool {
        if code == Code::Ok {
            return self.deliver(id, Incoming::End, now);
        }
        self.deliver_fault(id, method, &|| Fault::sent(NodeErrorKind::Status(make_status()), None), now)
    }

    /// Like [`deliver`](Self::deliver) for a reply. `make_payload` is only called if a call waits for it.
    #[inline(always)]
    pub(crate) fn deliver_reply(
        &self,
        id: MessageId,
        make_payload: impl FnOnce() -> Payload,
        now: Instant,
    ) -> bool {
        let delivered = self.pool.pending().deliver(
            id,
            self.ordinal,
            #[inline(always)]
            || Incoming::Reply(make_payload()),
            now,
        );
        delivered.map_err(|late| self.record_late_reply(id, &late, now)).is_ok()
    }

    /// Accounts for a reply that has arrived after the end of its call.
    #[inline(always)]
    fn record_late_reply(&self, id: MessageId, late: &LateAnswer, now: Instant) {
        self.counters().record_late_reply();
        self.endpoint.ledger().remove_completed(id);
        if let Some(request) = late.request_start {
            self.counters().record_reply(request, now);
        }
    }

    /// Ends a request with a fault: its call gets the error or, if the call has already succeeded, the node has missed it.
    pub(crate) fn fail(&self, id: MessageId, fault: Fault) {
        self.uploads.remove(id);
        let kind = fault.kind.clone();
        if !self.pool.pending().fail(id, self.ordinal, fault) {
            self.record_straggler_missed(id, &|| &kind);
        }
    }

    /// Fails the unanswered requests of the stream `epoch`, which has ended.
    pub(crate) fn fail_sent(&self, calls: &SentCalls, epoch: Epoch, fault: &Fault) {
        self.pool.pending().fail_sent(calls, self.ordinal, epoch, fault);
        let missed = self.endpoint.ledger().end_stream(self.ordinal, epoch);
        if !missed.is_empty() {
            tracing::debug!(node = %self.id(), missed = missed.len(), "stream ended before the node confirmed its stragglers");
        }
        for id in missed {
            self.uploads.remove(id);
        }
    }

    /// Fails requests that were removed from the queue, and will not be sent.
    pub(crate) fn fail_unsent(&self, requests: Vec<Outgoing>, kind: &NodeErrorKind, source: Option<&Source>) {
        for request in requests {
            if request.is_untracked_one_way() {
                self.record_missed(kind);
            } else if request.sent_before {
                self.fail(request.id, Fault::sent(NodeErrorKind::ConnectionLost, source.cloned()));
            } else {
                self.fail(request.id, Fault::unsent(kind.clone(), source.cloned()));
            }
        }
        self.make_room(|_| {});
    }

    /// Counts a request as missed. Only for requests that are not in the ledger, which counts its own.
    pub(crate) fn record_missed(&self, cause: &dyn Display) {
        self.counters().record_missed();
        tracing::debug!(node = %self.id(), %cause, "node missed a request");
    }

    /// Counts a request as missed if it is in the ledger. Returns whether it was.
    #[cold]
    fn record_straggler_missed<'a>(&self, id: MessageId, cause: &dyn Fn() -> &'a dyn Display) -> bool {
        let is_straggler = self.endpoint.ledger().record_missed(id);
        if is_straggler {
            tracing::debug!(node = %self.id(), %id, cause = %cause(), "node missed a request");
        }
        is_straggler
    }

    /// Ends one-way messages that the overflow policy has dropped. Their calls succeed, and the queue has counted them as missed.
    fn complete_dropped_one_way(&self, requests: &[Outgoing]) {
        for request in requests.iter().filter(|request| request.awaits == Awaits::Handover) {
            if !self.pool.pending().mark_sent(request.id, self.ordinal, Epoch::default()) {
                self.endpoint.ledger().remove_completed(request.id);
            }
        }
    }
}
