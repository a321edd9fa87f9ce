//! The way of a request through its channel: it is offered, sent and answered, or it is withdrawn or fails.

use std::sync::Arc;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

use super::{Channel, drops, lagging, wake};
use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind, Source};
use crate::id::MessageId;
use crate::link::entry::Incoming;
use crate::link::pending::Late;
use crate::link::queue::{Awaits, Holder, Leave, Left, Outgoing, Push, Queue, wake_all};
use crate::wire;
use crate::wire::signal::Signal;

impl Channel {
    /// Offers a request to the queue, without waiting.
    #[inline(always)]
    pub(crate) fn offer(self: &Arc<Self>, request: &mut Outgoing, now: Instant) -> Result<(), Fault> {
        let pushed = self.queue.lock().push(request, now);
        match pushed {
            Push::Queued(waker) => wake(waker),
            Push::Dropped(dropped, waker) => {
                wake(waker);
                self.dropped(&dropped);
                drops::dropped(self);
            }
            Push::Refused(kind, source) => {
                self.counters().failed(kind.clone());
                return Err(Fault::unsent(kind, source));
            }
        }
        Ok(())
    }

    /// Marks a request that was taken out of the queue as sent on the connection with number `epoch`. Returns whether a
    /// caller waits for it, or `None` if it must not be sent: it comes too late, or was withdrawn at the last moment.
    #[inline(always)]
    pub(crate) fn mark_sent(&self, request: &Outgoing, epoch: u32) -> Option<bool> {
        if request.holder == Holder::Nobody {
            return None;
        }
        let waits = request.is_awaited() && self.pool.pending().sent(request.id, self.ordinal, epoch);
        if request.is_awaited() && !waits && self.queue.lock().leaves_out(request.id) {
            return None;
        }
        Some(waits)
    }

    /// Gives up a request of a call. If it was not sent, it is withdrawn from its `place` in the queue (0 if unknown).
    /// Otherwise, the node is told.
    pub(crate) fn give_up(&self, id: MessageId, place: u64) {
        if !self.withdraw(id, place) {
            self.cancel(id);
        }
    }

    /// Tells the node that a request which was sent is given up. A stream that has not carried it ignores this.
    pub(crate) fn cancel(&self, id: MessageId) {
        self.uploads.remove(id);
        self.streams()
            .filter(|stream| stream.supports_cancel())
            .for_each(|stream| stream.control(id, wire::CANCEL));
    }

    /// Lets the node send more replies to a streaming call. A stream that has not carried the call ignores this.
    pub(crate) fn grant(&self, id: MessageId, credit: u64) {
        self.streams()
            .filter(|stream| stream.supports_credit())
            .for_each(|stream| stream.signal(id, &Signal::Credit(credit)));
    }

    /// Removes the waiting requests whose deadlines have passed.
    pub(crate) fn expire(&self, now: Instant) {
        wake_all(&self.with_queue(|queue| {
            queue.expire(now);
            queue.admit()
        }));
    }

    /// Withdraws a request from its `place` in the queue (0 if unknown). False if it does not wait there any more. If the
    /// driver has just taken it out, it is sent only if it is marked as sent before its call ends.
    pub(crate) fn withdraw(&self, id: MessageId, place: u64) -> bool {
        self.uploads.remove(id);
        self.queue.lock().withdraw(id, place)
    }

    /// Called when a call has succeeded without this request. The queue holds the request from now on, if it has room.
    /// Otherwise, `waker` is woken when there is room, or when the node lags.
    pub(crate) fn leave(&self, left: Left, waker: Option<&Arc<AtomicWaker>>) -> Leave {
        self.queue.lock().leave(left, waker, Instant::now)
    }

    /// Checks whether the node lags. Called when calls have waited for room.
    pub(crate) fn judge(self: &Arc<Self>) {
        let now = Instant::now();
        let (lags, admitted) = self.with_queue(|queue| {
            queue.excuse(self.counters().round_trip(), now);
            (queue.judge(now), queue.make_room(now))
        });
        wake_all(&admitted);
        if let Some(waiting) = lags {
            lagging::begin(self);
            wake_all(&waiting);
        }
    }

    /// Delivers a reply or failure from the node. False if nobody waits for it.
    pub(crate) fn deliver(&self, id: MessageId, incoming: Incoming, now: Instant) -> bool {
        if matches!(incoming, Incoming::Failure(_)) {
            self.uploads.remove(id);
        }
        let is_unhandled = matches!(&incoming, Incoming::Failure(fault) if fault.is_unhandled());
        self.delivered(&self.pool.pending().deliver(id, self.ordinal, || incoming, now), is_unhandled, now)
    }

    /// The same for a reply, which is only taken out of the received data if a call waits for it.
    #[inline(always)]
    pub(crate) fn deliver_reply(&self, id: MessageId, reply: impl FnOnce() -> Payload, now: Instant) -> bool {
        self.delivered(
            &self.pool.pending().deliver(id, self.ordinal, || Incoming::Reply(reply()), now),
            false,
            now,
        )
    }

    #[inline(always)]
    fn delivered(&self, delivered: &Result<(), Late>, is_unhandled: bool, now: Instant) -> bool {
        if let Err(Late { asked }) = delivered {
            self.counters().late_reply();
            if is_unhandled {
                self.counters().missed();
            } else if let Some(asked) = asked {
                self.counters().replied_after(now - *asked);
            }
        }
        delivered.is_ok()
    }

    /// Fails requests that were taken out of the queue, but not sent on this stream. Requests that no call waits for
    /// any more count as missed by the node.
    pub(crate) fn fail_unsent(&self, requests: Vec<Outgoing>, kind: &NodeErrorKind, source: Option<&Source>) {
        for request in requests {
            self.uploads.remove(request.id);
            let fault = if request.sent_before {
                Fault::sent(NodeErrorKind::ConnectionLost, source.cloned())
            } else {
                Fault::unsent(kind.clone(), source.cloned())
            };
            let is_told = request.is_awaited() && self.pool.pending().fail(request.id, self.ordinal, fault);
            if !is_told && !request.sent_before && request.holder == Holder::Queue {
                self.counters().missed();
            }
        }
        let admitted = self.with_queue(Queue::admit);
        wake_all(&admitted);
    }

    /// Tells callers that wait for the hand-over of a dropped message that it is done.
    fn dropped(&self, requests: &[Outgoing]) {
        for request in requests.iter().filter(|request| request.awaits == Awaits::Handover) {
            self.pool.pending().sent(request.id, self.ordinal, 0);
        }
    }
}
