//! A batch of dequeued messages that are written together, in as few pieces as possible.

use std::collections::VecDeque;
use std::mem;

use bytes::{Buf, Bytes, BytesMut};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::link::calls::pending::PendingTable;
use crate::link::channel::Channel;
use crate::link::ids::Epoch;
use crate::link::queue::{Body, MAX_SCRATCH_PAYLOAD_LEN, Outgoing, wake_all};
use crate::link::stream::resend::{self, Unanswered};
use crate::wire;

/// The most digits that a request's timeout can gain when it is rewritten just before sending.
pub(crate) const MAX_EXTRA_TIMEOUT_DIGITS: usize = 7;

/// Messages that have been dequeued from a channel but not yet written. Short requests share one contiguous
/// buffer. Each longer request has its own buffer, which all nodes share.
#[derive(Default)]
pub(crate) struct Batch {
    /// The epoch of the stream on which the batch is written.
    epoch: Epoch,
    pieces: VecDeque<Bytes>,
    len: usize,
    /// Scratch space for newly dequeued requests, kept here to reuse its allocation.
    dequeued_requests: VecDeque<Outgoing>,
    pub(super) unanswered: Unanswered,
    /// Whether the stream has carried a one-way message. Only a graceful end confirms that it was handled.
    pub(super) has_sent_one_way: bool,
}

impl Batch {
    pub(crate) fn new(epoch: Epoch) -> Self {
        Self { epoch, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Takes the pieces of the next frame, up to `max_bytes` bytes in total.
    pub(crate) fn take_frame(&mut self, mut max_bytes: usize) -> SmallVec<Bytes, 2> {
        let mut frame = SmallVec::new();
        while max_bytes > 0
            && let Some(mut piece) = self.pieces.pop_front()
        {
            if piece.len() > max_bytes {
                self.pieces.push_front(piece.split_off(max_bytes));
            }
            max_bytes -= piece.len();
            self.len -= piece.len();
            frame.push(piece);
        }
        frame
    }

    /// Appends a piece, which holds either whole messages or part of one message.
    pub(crate) fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.len += piece.len();
            self.pieces.push_back(piece);
        }
    }

    /// Dequeues up to `max_bytes` bytes of requests, but at least one request. Skips any that have expired or
    /// whose call has failed.
    pub(crate) fn fill_from_queue(&mut self, channel: &Channel, max_bytes: usize) {
        let now = Instant::now();
        let (is_stale, mut copied, admitted) = channel.with_queue(|queue| {
            let is_stale = queue.has_stale_timeouts(now);
            let copied = queue.take(max_bytes, &mut self.dequeued_requests, now);
            (is_stale, copied, queue.unblock_calls())
        });

        if is_stale {
            self.add_with_updated_timeouts(channel, &mut copied, now);
        } else if !self.dequeued_requests.is_empty() {
            self.add_dequeued_requests(channel, copied.freeze());
        }
        wake_all(&admitted);

        self.unanswered.resendable.prune_if_due(channel, self.epoch);
        if self.unanswered.calls.needs_pruning() {
            self.unanswered.calls.prune(channel.pool().pending(), channel.ordinal(), self.epoch);
        }
    }

    /// Calls [`Channel::mark_sent`], and remembers the call if it is awaited.
    #[inline(always)]
    fn mark_sent(&mut self, request: &Outgoing, channel: &Channel) -> Option<bool> {
        let is_awaited = channel.mark_sent(request, self.epoch)?;
        if is_awaited {
            self.unanswered.calls.add(request.id);
        }
        self.has_sent_one_way |= PendingTable::is_one_way(request.id);
        Some(is_awaited)
    }

    /// Adds the dequeued requests. Short requests are stored back to back in `copied`, so adjacent ones
    /// become a single piece.
    fn add_dequeued_requests(&mut self, channel: &Channel, mut copied: Bytes) {
        let mut taken = mem::take(&mut self.dequeued_requests);
        // The combined length of the requests at the front of `copied` that have not been pushed yet.
        let mut run_len = 0;
        // Keeping any short request for a resend keeps all of `copied` in memory, so attribute the whole
        // buffer to the first request that is kept.
        let mut uncharged_bytes = copied.len();

        for request in &taken {
            let len = request.copied_len();
            let Some(is_awaited) = self.mark_sent(request, channel) else {
                self.push(copied.split_to(mem::take(&mut run_len)));
                copied.advance(len);
                continue;
            };

            if resend::is_resendable(request, is_awaited) {
                let (message, kept_bytes) = match &request.body {
                    Body::Shared(message) => (message.clone(), message.len()),
                    _ => (copied.slice(run_len..run_len + len), mem::take(&mut uncharged_bytes)),
                };
                let request = Outgoing { body: Body::Shared(message), ..*request };
                self.unanswered.resendable.remember(request, kept_bytes);
            }

            if let Body::Shared(message) = &request.body {
                self.push(copied.split_to(mem::take(&mut run_len)));
                self.push(message.clone());
            }
            run_len += len;
        }

        taken.clear();
        self.dequeued_requests = taken;
        self.push(copied);
    }

    /// Like [`Self::add_dequeued_requests`], but rewrites each message's timeout to the time remaining at
    /// `now`.
    #[cold]
    fn add_with_updated_timeouts(&mut self, channel: &Channel, copied: &mut BytesMut, now: Instant) {
        let mut joined = BytesMut::new();
        while let Some(request) = self.dequeued_requests.pop_front() {
            let message = match &request.body {
                Body::Shared(message) => message.clone(),
                _ => copied.split_to(request.copied_len()).freeze(),
            };
            let Some(is_awaited) = self.mark_sent(&request, channel) else { continue };

            // The new timeout may have more digits than the old one. Keep the old timeout if the extra digits
            // could push the message over `max_message_size`.
            let has_room = message.len() + MAX_EXTRA_TIMEOUT_DIGITS
                <= wire::PREFIX.saturating_add(channel.pool().options().transport.max_message_size);
            let head_len = request
                .deadline
                .filter(|_| has_room)
                .and_then(|deadline| wire::restamp(&message, deadline - now, &mut joined));

            let rest = message.slice(head_len.unwrap_or(0)..);
            if message.len() <= MAX_SCRATCH_PAYLOAD_LEN {
                joined.extend_from_slice(&rest);
            } else {
                self.push(joined.split().freeze());
                self.push(rest);
            }

            if resend::is_resendable(&request, is_awaited) {
                let mut request = Outgoing { body: Body::Shared(message), ..request };
                request.copy_out_of_batch();
                let len = request.len();
                self.unanswered.resendable.remember(request, len);
            }
        }
        self.push(joined.freeze());
    }

    /// Frees spare memory and answered requests. Returns whether any requests are still kept for a resend.
    pub(crate) fn trim(&mut self, channel: &Channel) -> bool {
        self.pieces.shrink_to_fit();
        self.dequeued_requests.shrink_to_fit();
        self.unanswered.calls.prune(channel.pool().pending(), channel.ordinal(), self.epoch);
        self.unanswered.resendable.trim(channel, self.epoch)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::link::calls::entry::Mode;
    use crate::link::node::Node;
    use crate::link::node::members::Targets;
    use crate::link::queue::{Awaits, MIN_ZERO_COPY_LEN};

    fn request(channel: &Channel, body: Body, is_expired: bool) -> Outgoing {
        let now = Instant::now();
        let deadline = Some(if is_expired { now } else { now + Duration::from_secs(60) });
        Outgoing {
            deadline,
            ..Outgoing::new(channel.pool().pending().next_one_way_id(), body, Awaits::Nothing)
        }
    }

    /// However their bodies are stored, requests are written back to back, and expired ones are left out.
    #[test]
    fn writes_requests_in_order_and_skips_expired_ones() {
        let nodes = Node::detached(1);
        let channel = nodes.nodes()[0].channel();
        let mut expected = Vec::new();
        let mut now = Instant::now();

        for (number, len, shared) in [
            (1, 10, false),
            (2, 20, false),
            (3, 30, true),
            (4, 40, true),
            (5, MIN_ZERO_COPY_LEN, true),
            (6, 5, false),
            (7, 6, false),
            (8, 7, true),
        ] {
            let message = vec![number; len];
            let bytes = BytesMut::from(&message[..]);
            let body = if shared { Body::Shared(bytes.freeze()) } else { Body::Short(bytes) };
            for is_expired in [false, true] {
                // Backdate the offer, so that the request expires while it is in the queue.
                let mut request = request(channel, body.clone(), is_expired);
                assert!(channel.offer(&mut request, now - Duration::from_secs(1)).is_ok());
            }
            expected.extend(message);
            now = Instant::now();
        }

        let mut batch = Batch::new(Epoch(1));
        batch.fill_from_queue(channel, 1 << 20);
        assert_eq!(batch.len(), expected.len());

        let mut written = Vec::new();
        while !batch.is_empty() {
            let frame = batch.take_frame(100_000).concat();
            assert!(frame.len() == 100_000 || batch.is_empty());
            written.extend(frame);
        }
        assert_eq!(written, expected);
        assert!(batch.is_empty());

        let counts = channel.stats().queue;
        assert_eq!(counts.offered, 16);
        assert_eq!(counts.sent, 8);
        assert_eq!(counts.failed, 8);
        assert_eq!(counts.queued, 0);
    }

    #[test]
    fn long_request_is_written_without_copying() {
        let nodes = Node::detached(1);
        let channel = nodes.nodes()[0].channel();
        let message = Bytes::from(vec![7; 16 << 10]);
        let mut request = request(channel, Body::Shared(message.clone()), false);
        assert!(channel.offer(&mut request, Instant::now()).is_ok());

        let mut batch = Batch::new(Epoch(1));
        batch.fill_from_queue(channel, 1 << 20);

        assert_eq!(
            batch.take_frame(usize::MAX).last().unwrap().as_ptr_range().end,
            message.as_ptr_range().end
        );
    }

    /// A long-running call's request is kept for a resend, but must not keep the rest of its batch in memory.
    #[test]
    fn resendable_request_does_not_retain_its_batch() {
        let nodes = Node::detached(1);
        let channel = nodes.nodes()[0].channel();
        let pending = nodes.pool().pending();
        let mut batch = Batch::new(Epoch(1));
        let now = Instant::now();

        let mut written = Vec::new();
        for _ in 0..100 {
            let targets = Targets::Many(nodes.members().clone());
            let id = pending.register(|entry| entry.begin(targets.roster(), Mode::Each, now)).unwrap();
            let call = Outgoing::new(id, Body::Short(BytesMut::from("call")), Awaits::Reply);
            let bulk = request(channel, Body::Short(BytesMut::zeroed(MIN_ZERO_COPY_LEN - 1)), false);
            for mut request in [Outgoing { may_resend: true, ..call }, bulk] {
                assert!(channel.offer(&mut request, now).is_ok());
            }
            batch.fill_from_queue(channel, 1 << 20);
            written.extend(batch.take_frame(usize::MAX));
        }

        let kept = written.iter().filter(|piece| !piece.is_unique()).count();
        assert_eq!(written.len(), 100);
        assert!(kept < 10, "{kept} of {} batches are still in memory", written.len());
        assert!(batch.unanswered.resendable.requests.iter().all(|request| request.len() == 4));
    }

    /// A failed call must know which nodes did not get its request, even if it fails while a batch is being
    /// built.
    #[test]
    fn request_withdrawn_after_dequeue_is_not_sent() {
        #[derive(Clone, Copy, PartialEq)]
        enum Outcome {
            Running,
            Failed,
            Succeeded,
        }

        let nodes = Node::detached(1);
        let channel = nodes.nodes()[0].channel();
        let pending = nodes.pool().pending();
        let now = Instant::now();
        let calls = [Outcome::Running, Outcome::Failed, Outcome::Succeeded].map(|outcome| {
            let targets = Targets::Many(nodes.members().clone());
            let id = pending.register(|entry| entry.begin(targets.roster(), Mode::Each, now)).unwrap();
            let body = Body::Short(BytesMut::from(&[u8::from(outcome == Outcome::Succeeded); 3][..]));
            assert!(channel.offer(&mut Outgoing::new(id, body, Awaits::Reply), now).is_ok());
            (id, outcome)
        });

        // End the calls after their requests are dequeued, but before they are added to the batch.
        let mut batch = Batch::new(Epoch(1));
        let copied = channel.with_queue(|queue| queue.take(1 << 20, &mut batch.dequeued_requests, now));
        for (id, outcome) in calls {
            if outcome == Outcome::Failed {
                assert!(!channel.withdraw(id, None), "the request should already be dequeued");
            }
            if outcome != Outcome::Running {
                pending.end(id, |_| {}).unwrap();
            }
        }
        batch.add_dequeued_requests(channel, copied.freeze());

        assert_eq!(batch.take_frame(100).concat(), [0, 0, 0, 1, 1, 1]);
        assert!(batch.is_empty());

        let counts = channel.stats().queue;
        assert_eq!(counts.offered, 3);
        assert_eq!(counts.sent, 2);
        assert_eq!(counts.failed, 1);
        assert_eq!(counts.queued, 0);
    }
}
