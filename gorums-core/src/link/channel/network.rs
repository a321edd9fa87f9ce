//! The transport to another process: messages as bytes on a stream with flow control, sent in batches.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::HeaderMap;
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::link::channel::Channel;
use crate::link::channel::batch::Batch;
use crate::link::channel::delay::{Delay, Load, Round};
use crate::link::channel::driver::{End, Next, Transport};
use crate::link::channel::queue::Outgoing;
use crate::link::router::MessageRouter;
use crate::transport::{Duplex, MAX_FRAME, Received, Traffic, TransportError, announces};
use crate::wire::{self, Cut, FrameError, Messages};

/// The window that is requested from the stream for one batch, in bytes.
const BATCH: usize = 1 << 20;
/// The part of the stream's window that requests leave free for replies, in bytes. Without it, there could be a
/// deadlock: requests that wait for their turn at the peer use up the window, while the handler that holds the turn
/// waits for a reply from this end.
const REPLY_RESERVE: usize = 1 << 20;
/// How many frames are read in one pass.
const MAX_READS: usize = 32;

/// A node stream, from either of its ends.
pub(crate) struct Network {
    duplex: Duplex,
    channel: Arc<Channel>,
    messages: Messages,
    /// Received bytes that were not yet returned to the peer as window.
    held: usize,
    batch: Batch,
    /// Bytes of the window that requests leave to replies.
    reserve: usize,
    delay: Delay,
    /// Messages may be sent.
    is_open: bool,
    ended: Ended,
}

/// Which directions of the stream have ended.
#[derive(Default)]
struct Ended {
    input: bool,
    output: bool,
}

impl Network {
    /// The stream with number `epoch`. Nothing is sent before it is [open](Self::open).
    pub(crate) fn new(duplex: Duplex, channel: Arc<Channel>, epoch: u32) -> Self {
        let messages = Messages::new(channel.pool().options().transport.max_message_size);
        let (batch, ended) = (Batch::new(epoch), Ended::default());
        Self {
            duplex,
            channel,
            messages,
            held: 0,
            batch,
            reserve: 0,
            delay: Delay::default(),
            is_open: false,
            ended,
        }
    }

    /// The peer has announced its features and the size of its window.
    pub(crate) fn announced(&mut self, router: &MessageRouter, headers: &HeaderMap) {
        router.announced(headers);
        if announces(headers, wire::FEATURE_WINDOW) && router.serves() {
            self.reserve = REPLY_RESERVE;
        }
        self.open();
    }

    /// Lets messages be sent, now that the peer has shown that it is there. A host that accepts connections, but is
    /// otherwise dead, must not swallow requests.
    pub(crate) fn open(&mut self) {
        if !std::mem::replace(&mut self.is_open, true) {
            self.duplex.negotiated();
            self.channel.go_up();
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// What has happened on the stream so far.
    pub(crate) fn traffic(&self) -> Traffic {
        self.duplex.traffic()
    }

    /// Ready when the stream was reset or its connection has ended. Nothing is read for that.
    pub(crate) fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<TransportError> {
        match self.duplex.poll_gone(cx) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        }
    }

    /// Whether the peer dialled.
    fn is_accepted(&self) -> bool {
        self.channel.pool().is_inbound()
    }

    /// Whether the stream has come to its end in good order.
    fn is_done(&self) -> bool {
        self.ended.output && (self.ended.input || self.is_accepted())
    }

    /// Routes the messages that have come.
    fn route(
        &mut self,
        router: &mut MessageRouter,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), TransportError> {
        loop {
            self.messages.take_whole(|data, message| router.route(data, message, now, cx))?;
            match self.messages.next_cut()? {
                None => break,
                Some(Cut::Message(message)) => router.route(&message, &message, now, cx)?,
                Some(Cut::TooLong { head, len, limit }) => {
                    router.too_long(&head, FrameError::TooLong { len, limit }, now, cx)?;
                }
            }
        }
        match self.messages.take_skipped() {
            0 => {}
            skipped => router.note_unused_bytes(skipped),
        }
        Ok(())
    }

    /// What waits to be written. If there is nothing, the queue will wake this task.
    fn waiting(&self, cx: &mut Context<'_>) -> Option<Load> {
        if !self.batch.is_empty() {
            // A batch that has been started is finished first.
            return Some(Load { bytes: self.batch.len(), ..Load::default() });
        }
        self.channel.with_queue(|queue| {
            let (replies, bytes) = (queue.reply_bytes(), queue.bytes());
            if queue.is_empty() {
                queue.park(cx.waker());
                return None;
            }
            let requests = queue.counts().queued as usize;
            Some(Load { bytes: replies + bytes, requests, has_replies: replies > 0 })
        })
    }
}

impl Transport for Network {
    fn receive(&mut self, router: &mut MessageRouter, cx: &mut Context<'_>) -> Result<bool, TransportError> {
        for _ in 0..MAX_READS {
            if self.is_done() {
                return Ok(false);
            }
            if self.ended.input {
                // Nothing is read, but the end of the stream is still noticed: handlers may wait for it.
                self.duplex.poll_gone(cx)?;
                return Ok(false);
            }
            match self.duplex.poll_receive(cx)? {
                Poll::Pending => return Ok(false),
                // A peer that dialled still gets the replies to its requests.
                Poll::Ready(None) if self.ended.output || self.is_accepted() => self.ended.input = true,
                Poll::Ready(None) => return Err(TransportError::Ended),
                Poll::Ready(Some(Received::Headers(headers))) => self.announced(router, &headers),
                Poll::Ready(Some(Received::Data(data))) => {
                    self.held += data.len();
                    self.messages.add(data);
                    let now = Instant::now();
                    self.channel.heard(now);
                    self.route(router, now, cx)?;
                }
            }
        }
        Ok(true)
    }

    fn send(&mut self, router: &MessageRouter, cx: &mut Context<'_>) -> Result<Next, TransportError> {
        let waiting = router.waiting_bytes();
        if self.held > waiting {
            self.duplex.release(self.held - waiting);
            self.held = waiting;
        }
        if !self.is_open {
            self.channel.with_queue(|queue| queue.park(cx.waker()));
        }
        while self.is_open && !self.ended.output {
            let Some(load) = self.waiting(cx) else {
                // Room that is not used is kept from the other streams of the connection.
                self.duplex.give_room_back();
                break;
            };
            let leave = if self.batch.is_empty() && !load.has_replies { self.reserve } else { 0 };
            let Poll::Ready(room) = self.duplex.poll_room(cx, leave, load.bytes.min(BATCH) + leave)? else {
                let parked = self.channel.with_queue(|queue| {
                    // A reply was queued meanwhile, which may use the reserve.
                    let parks = leave == 0 || queue.reply_bytes() == 0;
                    if parks {
                        queue.park_for_room(cx.waker());
                    }
                    parks
                });
                if parked {
                    break;
                }
                continue;
            };
            if self.batch.is_empty() {
                let calls = if load.requests > 0 { self.channel.pool().pending().open() } else { 0 };
                match self.delay.next(load, calls, Instant::now) {
                    Some(Round::Tasks) => return Ok(Next::AfterOtherTasks),
                    Some(Round::Sockets) => {
                        // Unlike a task that wakes itself, this is woken only after the runtime has polled its sockets.
                        let _ = pin!(yield_now()).poll(cx);
                        break;
                    }
                    None => self.batch.fill(&self.channel, room, self.reserve),
                }
            }
            if let Some(piece) = self.batch.next(room.min(MAX_FRAME as usize)) {
                self.duplex.send(piece)?;
            }
        }
        Ok(Next::WhenWoken)
    }

    fn close(&mut self, router: &mut MessageRouter) -> bool {
        let is_closed = self.channel.is_closed();
        if is_closed && self.is_accepted() {
            // Replies are still taken, as handlers may wait for them.
            router.take_no_more_requests();
        }
        if (is_closed || self.ended.input) && !self.ended.output && self.batch.is_empty() && router.is_idle()
        {
            self.ended.output = true;
            if self.is_accepted() {
                self.duplex.finish_with_status(&tonic::Status::ok(""));
            } else {
                self.duplex.finish();
            }
        }
        self.is_done()
    }

    fn abandon(&mut self, end: &End) -> Vec<Outgoing> {
        match end {
            End::Closed if !self.is_done() => self.duplex.reset(),
            End::Closed => {}
            End::Lost(error) => {
                if let Some(status) = error.status().filter(|_| self.is_accepted() && !self.ended.output) {
                    self.duplex.finish_with_status(&status);
                }
            }
        }
        self.batch.take_unanswered()
    }
}
