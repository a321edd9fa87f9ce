//! The transport to another process: messages as bytes on a stream with flow control, sent in batches.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::link::channel::Channel;
use crate::link::router::MessageRouter;
use crate::link::stream::batch::{Batch, MAX_EXTRA_TIMEOUT_DIGITS};
use crate::link::stream::delay::{Delay, Load, Outlook, Round};
use crate::link::stream::driver::{End, NextPass, Transport};
use crate::link::stream::portion::Portions;
use crate::link::stream::precedence::ReplyPrecedence;
use crate::link::stream::resend::Unanswered;
use crate::link::stream::serving::Dispatch;
use crate::outlined::Outlined;
use crate::peer::access::{Permit, Throttle};
use crate::transport::{Duplex, Received, Traffic, TransportError, announces};
use crate::wire::{self, Cut, DecodeError, Messages};

/// The window that is requested from the stream for one batch, in bytes.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The part of the stream's window that requests leave free for replies, in bytes, if the peer lacks the feature `backlog`.
/// Requests that wait for their turn at such a peer use up the window, while the handler that holds the turn may wait for
/// a reply from this end.
const REPLY_RESERVE: usize = 1 << 20;
/// How many frames are read in one pass.
const MAX_FRAMES_PER_PASS: usize = 32;

/// The transport for one stream to another process. Both the dialling and the accepting end use it.
pub(crate) struct Network {
    duplex: Duplex,
    channel: Arc<Channel>,
    incoming_messages: Messages,
    /// Received bytes that were not yet returned to the peer as window.
    unreleased_window_bytes: usize,
    backpressure: Backpressure,
    outgoing_batch: Batch,
    /// The bytes of the flow-control window that are reserved for replies, so requests may not use them.
    reply_reserve_bytes: usize,
    reply_precedence: ReplyPrecedence,
    write_delay: Delay,
    portions: Portions,
    closes_when_idle: bool,
    ended_directions: EndedDirections,
    late_header_check: Option<HeaderCheck>,
    /// Enforces the server's rate and memory limits on the peer; `None` if there are no such limits.
    throttle: Outlined<Box<Throttle>>,
    /// The error of a failed write. It is reported only after all received data was read, so that replies and the
    /// peer's final status are not lost.
    write_error: Option<TransportError>,
}

/// How the peer is slowed down while its requests wait for their turn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backpressure {
    /// Waiting requests keep their part of the transport's window, which holds up all messages. For Go nodes and earlier releases.
    HoldsWindow,
    /// Requests that wait for a handler use up only the peer's [request credit](crate::link::flow::requests). Their
    /// share of the transport's window is released, so replies and control messages still get through.
    HoldsCredit,
    /// Like `HoldsCredit`, but a message that grants credit is still in the outbox. No second one is queued, so that
    /// they cannot pile up if the peer stops reading.
    GrantQueued,
}

type HeaderCheck = Box<dyn FnOnce(&HeaderMap) -> Result<(), TransportError> + Send>;

/// Which directions of the stream have ended.
#[derive(Default)]
struct EndedDirections {
    input: bool,
    output: bool,
}

impl Network {
    pub(crate) fn new(mut duplex: Duplex, router: &MessageRouter, permit: &Arc<Permit>) -> Self {
        duplex.negotiated();
        let channel = router.channel().clone();
        Self {
            duplex,
            incoming_messages: Messages::new(channel.pool().options().transport.max_message_size),
            channel,
            unreleased_window_bytes: 0,
            backpressure: Backpressure::HoldsWindow,
            outgoing_batch: Batch::new(router.outbox().epoch()),
            reply_reserve_bytes: 0,
            reply_precedence: ReplyPrecedence::default(),
            write_delay: Delay::default(),
            portions: Portions::default(),
            closes_when_idle: false,
            ended_directions: EndedDirections::default(),
            write_error: None,
            late_header_check: None,
            throttle: Outlined::new(Throttle::new(permit)),
        }
    }

    /// Enables the protocol features that the peer has announced in its headers.
    pub(crate) fn apply_peer_headers(&mut self, router: &mut MessageRouter, headers: &HeaderMap) {
        router.apply_peer_headers(headers);
        // Trust the announced window only if the next hop has it too: a proxy forwards the header, but has a window of
        // its own.
        let has_full_window = announces(headers, wire::FEATURE_WINDOW) && self.duplex.hop().has_full_window();
        if announces(headers, wire::FEATURE_BACKLOG) {
            self.backpressure = Backpressure::HoldsCredit;
        } else if has_full_window && router.dispatcher.is_some() {
            self.reply_reserve_bytes = REPLY_RESERVE;
        }
    }

    /// Sets a check for the peer's headers, in case they arrive later. If the check fails, so does the stream.
    pub(crate) fn set_late_header_check(&mut self, check: HeaderCheck) {
        self.late_header_check = Some(check);
    }

    /// Closes the stream when it is idle, although its channel stays open.
    pub(crate) fn close_when_idle(&mut self) {
        self.closes_when_idle = true;
    }

    /// The traffic counters of the stream, which show whether it is making progress.
    pub(crate) fn traffic(&self) -> Traffic {
        self.duplex.traffic()
    }

    /// Whether the connection is known to lead straight to a Rust node, without a proxy.
    pub(crate) fn is_next_hop_rust_node(&self) -> bool {
        self.duplex.hop().is_rust_node()
    }

    /// Ready when the stream was reset or its connection has ended. It consumes no data from the stream.
    pub(crate) fn poll_reset_or_disconnect(&mut self, cx: &mut Context<'_>) -> Poll<TransportError> {
        match self.duplex.poll_gone(cx) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        }
    }

    /// Whether this is the server's end of the stream.
    fn is_server_end(&self) -> bool {
        self.channel.pool().is_inbound()
    }

    /// Whether the stream has closed gracefully: this end has finished sending and, if it is the client, so has the
    /// server.
    fn has_closed_gracefully(&self) -> bool {
        self.ended_directions.output && (self.ended_directions.input || self.is_server_end())
    }

    /// Advances the graceful shutdown of the stream. Returns true once the shutdown is complete.
    #[cold]
    fn advance_shutdown(&mut self, router: &mut MessageRouter) -> bool {
        if !self.ended_directions.output {
            let ends = if self.is_server_end() {
                self.advance_server_shutdown(router)
            } else {
                self.advance_client_shutdown(router)
            };
            if ends && self.outgoing_batch.is_empty() && router.is_idle() {
                self.ended_directions.output = true;
                if self.is_server_end() {
                    self.duplex.finish_with_status(&tonic::Status::ok(""));
                } else {
                    self.duplex.finish();
                }
            }
        }
        self.has_closed_gracefully()
    }

    /// Advances the server's part of a graceful shutdown. Returns whether the stream should close once it is idle.
    fn advance_server_shutdown(&self, router: &mut MessageRouter) -> bool {
        let (is_closed, is_held) = (self.channel.is_closed(), self.channel.is_kept_open());
        if is_closed {
            // Discard new requests but keep reading, because running handlers may wait for replies from the client.
            router.discard_further_requests();
        }
        // Retire the stream of a departing client only once it is idle, because running handlers may still call that
        // client back.
        if router.go_away.is_received && !is_held && router.is_idle() {
            router.retire();
        }
        let has_last_request = router.go_away.is_sent && router.peer_retired_token.is_cancelled();
        self.ended_directions.input || (is_closed || has_last_request) && !is_held
    }

    /// Sends `GO_AWAY` if it is due. Returns whether the client should close its side of the stream once it is idle. A
    /// closed channel waits while the server may still call back, because it could not answer afterwards.
    fn advance_client_shutdown(&self, router: &mut MessageRouter) -> bool {
        let is_closed = self.channel.is_closed() && !self.channel.is_kept_open();
        let may_be_called = router.dispatcher.is_some()
            && router.peer_can_retire
            && !router.peer_retired_token.is_cancelled();
        if is_closed && may_be_called && self.channel.with_queue(|queue| queue.is_empty()) {
            router.send_go_away();
        }
        // A Go server drops its replies as soon as the client closes its side.
        let would_lose_replies =
            || !router.peer_can_retire && self.channel.awaits_replies_on(router.outbox().epoch());
        self.closes_when_idle || is_closed && !may_be_called && !would_lose_replies()
    }

    /// Counts the buffers of the stream against the memory of its peer.
    #[cold]
    fn charge_buffer_memory(&mut self, router: &MessageRouter) {
        let Some(throttle) = &mut *self.throttle else { return };
        throttle.charge_buffer_bytes(|held| {
            self.incoming_messages.release_spare();
            let incoming = self.duplex.unread(self.unreleased_window_bytes + held)
                + self.incoming_messages.buffered()
                + router.outbox().flows().unread_bytes();
            incoming + router.outbox().len() + self.outgoing_batch.len()
        });
    }

    /// Routes the received messages, and pauses once the batch has reached `max_weight`.
    fn route_received_messages(
        &mut self,
        router: &mut MessageRouter,
        max_weight: usize,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), TransportError> {
        loop {
            self.incoming_messages.take_whole(|data, message| {
                router.route(data, message, now, cx).map(|()| router.batch_weight < max_weight)
            })?;
            if router.batch_weight >= max_weight {
                self.portions.pause(now);
                break;
            }
            match self.incoming_messages.next_cut()? {
                None => break,
                Some(Cut::Message(message)) => Self::route_joined_message(router, &message, now, cx)?,
                Some(Cut::TooLong { head, len, limit }) => {
                    router.reject_oversized_message(&head, len, limit, now, cx)?;
                }
            }
        }
        match self.incoming_messages.take_skipped() {
            0 => {}
            skipped => router.record_non_request_bytes(skipped),
        }
        Ok(())
    }

    /// Routes a message that was put together from several frames. It is out of line, so that the loop above stays small.
    #[inline(never)]
    fn route_joined_message(
        router: &mut MessageRouter,
        message: &Bytes,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), DecodeError> {
        router.route(message, message, now, cx)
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
            self.channel.with_queue(|queue| {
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
    #[inline]
    fn request_credit(&self, router: &MessageRouter) -> usize {
        let peer_grants_credit = self.backpressure != Backpressure::HoldsWindow;
        if peer_grants_credit { router.request_credit.remaining_bytes() } else { usize::MAX }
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

    fn write(
        &mut self,
        router: &mut MessageRouter,
        cx: &mut Context<'_>,
    ) -> Result<NextPass, TransportError> {
        self.return_window_and_credit(router);
        while !self.ended_directions.output {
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
                    self.outgoing_batch.fill_from_queue(&self.channel, max_bytes);
                    router.request_credit.spend(self.outgoing_batch.len() - before);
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
}

impl Transport for Network {
    fn receive(&mut self, router: &mut MessageRouter, cx: &mut Context<'_>) -> Result<bool, TransportError> {
        let was_paused = self.portions.is_paused();
        let max_weight = self.portions.next(Instant::now);
        if was_paused {
            self.route_received_messages(router, max_weight, Instant::now(), cx)?;
        }
        for _ in 0..MAX_FRAMES_PER_PASS {
            if self.has_closed_gracefully() || self.portions.is_paused() {
                return Ok(false);
            }
            if self.ended_directions.input {
                // The peer has finished sending, but still watch for a reset of the stream, which running handlers may
                // be waiting for.
                self.duplex.poll_gone(cx)?;
                return self.write_error.take().map_or(Ok(false), Err);
            }
            let received = match &mut *self.throttle {
                Some(throttle) => throttle.poll_receive(&mut self.duplex, cx),
                None => self.duplex.poll_receive(cx),
            };
            match received? {
                Poll::Pending => return self.write_error.take().map_or(Ok(false), Err),
                // The peer has finished sending. That is no error here: a server keeps its own side open to send the
                // remaining replies.
                Poll::Ready(None) if self.ended_directions.output || self.is_server_end() => {
                    self.ended_directions.input = true;
                    router.outbox().flows().fail_all();
                }
                Poll::Ready(None) => return Err(self.duplex.ending(cx)),
                Poll::Ready(Some(Received::Headers(headers))) => {
                    self.late_header_check.take().map_or(Ok(()), |check| check(&headers))?;
                    self.apply_peer_headers(router, &headers);
                }
                Poll::Ready(Some(Received::Data(data))) => {
                    #[cfg(feature = "testing")]
                    self.duplex.trace_received(data.len());
                    self.unreleased_window_bytes += data.len();
                    self.incoming_messages.add(data);
                    let now = Instant::now();
                    self.channel.record_data_received(now);
                    self.route_received_messages(router, max_weight, now, cx)?;
                }
            }
        }
        Ok(true)
    }

    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        if self.ended_directions.input { Poll::Pending } else { self.duplex.poll_end(cx) }
    }

    fn send(&mut self, router: &mut MessageRouter, cx: &mut Context<'_>) -> Result<NextPass, TransportError> {
        let next = if self.write_error.is_some() {
            NextPass::Now
        } else {
            self.write(router, cx).unwrap_or_else(|error| {
                self.write_error = Some(error);
                NextPass::Now
            })
        };
        if self.throttle.is_some() {
            self.charge_buffer_memory(router);
        }
        Ok(if self.portions.is_paused() { NextPass::AfterOtherTasks } else { next })
    }

    fn advance_close_if_due(&mut self, router: &mut MessageRouter) -> bool {
        let goes_away = router.go_away.is_sent | router.go_away.is_received;
        (goes_away | self.ended_directions.input | self.closes_when_idle || self.channel.is_closed())
            && self.advance_shutdown(router)
    }

    fn trim(&mut self) -> bool {
        self.duplex.trim();
        self.incoming_messages.release_spare();
        self.outgoing_batch.trim(&self.channel)
    }

    fn abandon(&mut self, _: &Channel, end: &End) -> Unanswered {
        match end {
            End::Closed if !self.has_closed_gracefully() => self.duplex.reset(),
            End::Closed => {}
            End::Lost(error) => {
                if let Some(status) =
                    error.status().filter(|_| self.is_server_end() && !self.ended_directions.output)
                {
                    self.duplex.finish_with_status(&status);
                }
            }
        }
        mem::take(&mut self.outgoing_batch.unanswered)
    }
}
