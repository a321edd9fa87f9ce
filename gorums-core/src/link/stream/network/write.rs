//! Writes to a stream to another process: replies, requests and chunks in batches, and the window and credit for the peer.

use std::pin::pin;
use std::task::{Context, Poll};

use tokio::task::yield_now;
use tokio::time::Instant;

use super::{Backpressure, Network};
use crate::link::router::MessageRouter;
use crate::link::router::serving::Dispatch;
use crate::link::stream::batch::MAX_EXTRA_TIMEOUT_DIGITS;
use crate::link::stream::delay::{Load, Outlook, Round};
use crate::link::stream::driver::NextPass;
use crate::link::stream::precedence::ReplyPrecedence;
use crate::transport::TransportError;

/// The window that is requested from the stream for one batch, in bytes.
const MAX_BATCH_BYTES: usize = 1 << 20;

impl Network {
    pub(super) fn write(
        &mut self,
        router: &mut MessageRouter,
        cx: &mut Context<'_>,
    ) -> Result<NextPass, TransportError> {
        self.return_window_and_credit(router);
        while !self.has_output_ended {
            let replies = router.outbox().len();
            let Some(load) = self.poll_pending_writes(router, replies, cx) else {
                // There is nothing to write, so release the reserved send window for the other streams of the
                // connection.
                self.duplex.give_room_back();
                return Ok(NextPass::WhenWoken(0));
            };
            let replies_pass =
                load.has_replies && !(load.requests > 0 && self.reply_precedence.poll_paused(cx));
            let leave =
                if self.outgoing_batch.is_empty() && !replies_pass { self.reply_reserve_bytes } else { 0 };
            let wanted = (load.bytes + load.requests * MAX_EXTRA_TIMEOUT_DIGITS).min(MAX_BATCH_BYTES)
                + if load.requests > 0 { self.reply_reserve_bytes } else { leave };
            let Poll::Ready(room) = self.duplex.poll_room(cx, leave, wanted)? else {
                if !router.is_retired() {
                    self.channel.with_queue(|queue| queue.park_until_window(cx.waker()));
                }
                return Ok(NextPass::WhenWoken(replies));
            };
            if self.outgoing_batch.is_empty() {
                let calls =
                    if load.requests > 0 { self.channel.pool().pending().calls_in_flight() } else { 0 };
                let handlers = router.dispatcher.as_deref().filter(|_| load.has_replies);
                let replies = handlers.map_or(0, Dispatch::replies_to_come);
                match self.write_delay.next(load, Outlook { calls, replies }, Instant::now) {
                    Some(Round::Tasks) => return Ok(NextPass::AfterOtherTasks),
                    Some(Round::Sockets) => {
                        // Polling `yield_now` schedules a wake-up for after the runtime has polled its sockets. Waking
                        // the task directly would run it too early.
                        let _ = pin!(yield_now()).poll(cx);
                        break;
                    }
                    None => {}
                }
                if let Some(replies) = router.outbox().take() {
                    self.outgoing_batch.push(replies.freeze());
                    if self.backpressure == Backpressure::GrantQueued {
                        self.backpressure = Backpressure::HoldsCredit;
                        // The previous grant is now being written, so grant the credit that has become free since it was queued.
                        self.return_window_and_credit(router);
                    }
                }
                if load.requests > 0 && room > self.reply_reserve_bytes {
                    let before = self.outgoing_batch.len();
                    let max_bytes = (room - self.reply_reserve_bytes).min(self.request_credit(router));
                    self.take_requests_unless_held(max_bytes);
                    router.credit.granted.spend(self.outgoing_batch.len() - before);
                    self.reply_precedence = ReplyPrecedence::default();
                } else if load.requests > 0 {
                    self.reply_precedence.record_overtaking_replies(self.outgoing_batch.len());
                }
                if router.outbox().has_uploads() {
                    for piece in self.channel.take_upload_chunks(router.outbox()) {
                        self.outgoing_batch.push(piece);
                    }
                }
            }
            if !self.outgoing_batch.is_empty() {
                self.duplex.send(&self.outgoing_batch.take_frame(room.min(self.duplex.max_frame())))?;
                if let Some(window) = self.duplex.take_grown_window() {
                    self.channel.counters().set_granted_window(window);
                }
            }
        }
        Ok(NextPass::WhenWoken(usize::MAX))
    }

    /// Measures the replies, requests and uploads that wait to be written; `None` if there are none. Requests count
    /// only if there is credit for them. If nothing waits, the queue will wake this task.
    fn poll_pending_writes(
        &self,
        router: &MessageRouter,
        reply_bytes: usize,
        cx: &mut Context<'_>,
    ) -> Option<Load> {
        if !self.outgoing_batch.is_empty() {
            // A partly written batch has to be finished first, so report only its remaining bytes.
            return Some(Load { bytes: self.outgoing_batch.len(), ..Load::default() });
        }
        let mut load = Load {
            bytes: reply_bytes,
            requests: 0,
            has_replies: reply_bytes > 0,
            is_overdue: router.outbox().is_overdue(),
        };
        if !router.is_retired() {
            let is_token_superseded = self.is_token_superseded();
            self.channel.with_queue(|queue| {
                if is_token_superseded && queue.can_hold_requests() {
                    // Each new request wakes this task, because it may be the one that ends the hold.
                    return queue.park(cx.waker());
                }
                if self.request_credit(router) == 0 {
                    return queue.park_until_window(cx.waker());
                }
                if queue.is_empty() && reply_bytes == 0 {
                    queue.park(cx.waker());
                }
                load.bytes += queue.bytes();
                load.requests = queue.counts().queued as usize;
            });
        }
        if router.outbox().has_uploads() {
            return Some(Load { bytes: MAX_BATCH_BYTES, ..load });
        }
        (load.has_replies || load.requests > 0).then_some(load)
    }

    /// How many bytes of requests may be sent. Any credit at all allows one request of any length.
    fn request_credit(&self, router: &MessageRouter) -> usize {
        let peer_grants_credit = self.backpressure != Backpressure::HoldsWindow;
        if peer_grants_credit { router.credit.granted.remaining_bytes() } else { usize::MAX }
    }

    /// Returns flow-control window and credit to the peer for all received data, except requests that still wait for a
    /// handler.
    #[inline]
    fn return_window_and_credit(&mut self, router: &mut MessageRouter) {
        let waiting = router.waiting_request_bytes();
        // With credit, withhold window only for bytes beyond the credit, so that a peer which ignores its credit is
        // still stopped.
        let kept = if self.backpressure == Backpressure::HoldsWindow {
            waiting
        } else {
            router.bytes_beyond_credit(waiting)
        };
        if self.unreleased_window_bytes > kept {
            self.duplex.release(self.unreleased_window_bytes - kept);
            self.unreleased_window_bytes = kept;
        }
        if self.backpressure == Backpressure::HoldsCredit
            && router.grant_request_credit(waiting, || self.duplex.receive_window())
        {
            self.backpressure = Backpressure::GrantQueued;
        }
    }
}
