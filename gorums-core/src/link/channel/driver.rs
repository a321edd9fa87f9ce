//! The task that owns a stream: it alone writes, reads, and decides that the stream is dead (I2).
//!
//! Each pass reads and routes the messages that have arrived, starts the requests whose turn it is, and writes the
//! queued messages as one batch. A pass never waits, and the work in each pass is bounded.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::HeaderMap;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::link::channel::Channel;
use crate::link::channel::batch::Batch;
use crate::link::channel::queue::{Outgoing, Queue};
use crate::link::router::MessageRouter;
use crate::parts::Part;
use crate::transport::{Duplex, Received, Traffic, TransportError, announces};
use crate::wire::{self, Cut, FrameError, Messages};

/// The window that the driver requests from the stream for one batch, in bytes.
const BATCH: usize = 1 << 20;
/// The part of the stream's window that requests leave free for replies, in bytes. Without it, there could be a
/// deadlock: requests that wait for their turn at the peer use up the window, while the handler that holds the turn
/// waits for a reply from this end.
const REPLY_RESERVE: usize = 1 << 20;
/// With more calls than this in flight, a batch waits one pass for more to write.
const FEW_CALLS: usize = 8;
/// How many passes are made, or DATA frames read, before other tasks get their turn.
const MAX_PASSES: usize = 16;
const MAX_READS: usize = 32;

/// How a stream ended.
pub(crate) enum End {
    /// This end closed it, or the peer did after this end had finished.
    Closed,
    Lost(TransportError),
}

pub(crate) struct Driver {
    duplex: Duplex,
    channel: Arc<Channel>,
    router: MessageRouter,
    messages: Messages,
    /// Received bytes that were not yet returned to the peer as window.
    held: usize,
    batch: Batch,
    /// Bytes of the window that requests leave to replies.
    reserve: usize,
    /// Ready when the time is over that closing may take.
    draining: Option<Pin<Box<Sleep>>>,
    /// The batch was delayed once, so that callers can add to it.
    yielded: bool,
    /// The driver has to yield to other tasks.
    yields: bool,
    /// The server is shutting down: no more requests are taken. Replies still are, as handlers may wait for them.
    shuts_down: bool,
    /// What may happen on the stream.
    phase: Phase,
    ended: Ended,
}

/// How far the stream has come in its life.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Nothing is written yet.
    Opening,
    /// Requests are sent.
    Open,
    /// The peer has shown that it speaks the protocol.
    Answered,
}

/// How much waits to be written, and how much of the window is to be left to replies.
struct Waiting {
    bytes: usize,
    leave: usize,
}

/// Which directions of the stream have ended.
#[derive(Default)]
struct Ended {
    input: bool,
    output: bool,
}

impl Driver {
    pub(crate) fn new(duplex: Duplex, channel: Arc<Channel>, epoch: u32, router: MessageRouter) -> Self {
        let messages = Messages::new(channel.pool().options().transport.max_message_size);
        // Who dials holds requests back until the peer is known to be there.
        let phase = if router.serves_accepted_stream() { Phase::Open } else { Phase::Opening };
        Self {
            duplex,
            channel,
            router,
            messages,
            held: 0,
            batch: Batch::new(epoch),
            reserve: 0,
            draining: None,
            yielded: false,
            yields: false,
            shuts_down: false,
            phase,
            ended: Ended::default(),
        }
    }

    /// The peer has announced its features and the size of its window.
    pub(crate) fn announced(&mut self, headers: &HeaderMap) {
        self.router.announced(headers);
        if announces(headers, wire::FEATURE_WINDOW) && self.router.serves() {
            self.reserve = REPLY_RESERVE;
        }
    }

    /// Lets requests be sent. Call [`poll`](Self::poll) afterwards.
    pub(crate) fn open(&mut self) {
        if self.phase == Phase::Opening {
            self.phase = Phase::Open;
        }
    }

    /// The peer has shown that it speaks the protocol.
    pub(crate) fn answered(&self) -> bool {
        self.phase == Phase::Answered
    }

    /// What has happened on the stream so far.
    pub(crate) fn traffic(&self) -> Traffic {
        self.duplex.traffic()
    }

    /// Requests that were sent and may be sent again, oldest first, and the router with what it holds.
    pub(crate) fn into_parts(self) -> (impl Iterator<Item = Outgoing>, MessageRouter) {
        (self.batch.into_resend(), self.router)
    }

    /// Ready when the stream was reset or its connection has ended. Nothing is read for that.
    pub(crate) fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<TransportError> {
        match self.duplex.poll_gone(cx) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error),
        }
    }

    /// Tells the peer why its stream ends here.
    pub(crate) fn refuse(&mut self, status: &tonic::Status) {
        if !self.ended.output {
            self.duplex.finish_with_status(status);
        }
    }

    /// Does what can be done now. Ready at the end of the stream.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Part<End> {
        self.channel.with_queue(Queue::unpark);
        for _ in 0..MAX_PASSES {
            match self.pass(cx) {
                Err(error) => return Part::Ready(End::Lost(error)),
                Ok(_) if self.is_done(cx) => return Part::Ready(End::Closed),
                Ok(true) => {}
                Ok(false) if self.yields => {
                    self.yields = false;
                    return Part::Yields;
                }
                Ok(false) => return Part::Waits,
            }
        }
        Part::Yields
    }

    /// True if there may be more to do.
    fn pass(&mut self, cx: &mut Context<'_>) -> Result<bool, TransportError> {
        self.router.begin();
        let more_to_read = self.read(cx)?;
        self.router.start_requests(cx);
        let waiting = self.router.waiting_bytes();
        if self.held > waiting {
            self.duplex.release(self.held - waiting);
            self.held = waiting;
        }
        self.write(cx)?;
        // Replies that were written make room for the replies of others.
        Ok(more_to_read || self.router.may_start())
    }

    /// True if there may be more to read.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, TransportError> {
        for _ in 0..MAX_READS {
            if self.ended.output && (self.ended.input || self.shuts_down) {
                return Ok(false);
            }
            if self.ended.input {
                // Nothing is read, but the end of the stream is still noticed: handlers may wait for it.
                self.duplex.poll_gone(cx)?;
                return Ok(false);
            }
            match self.duplex.poll_receive(cx)? {
                Poll::Pending => return Ok(false),
                Poll::Ready(None) => self.end_of_input()?,
                Poll::Ready(Some(Received::Headers(headers))) => {
                    self.phase = Phase::Answered;
                    self.announced(&headers);
                }
                Poll::Ready(Some(Received::Data(data))) => {
                    self.phase = Phase::Answered;
                    self.held += data.len();
                    self.messages.add(data);
                    let now = Instant::now();
                    self.channel.heard(now);
                    self.route(now, cx)?;
                }
            }
        }
        Ok(true)
    }

    /// Routes the messages that have come.
    fn route(&mut self, now: Instant, cx: &mut Context<'_>) -> Result<(), TransportError> {
        loop {
            self.messages.take_whole(|data, message| self.router.route(data, message, now, cx))?;
            match self.messages.next_cut()? {
                None => break,
                Some(Cut::Message(message)) => self.router.route(&message, &message, now, cx)?,
                Some(Cut::TooLong { head, len, limit }) => {
                    self.router.too_long(&head, FrameError::TooLong { len, limit }, now, cx)?;
                }
            }
        }
        match self.messages.take_skipped() {
            0 => {}
            skipped => self.router.note_unused_bytes(skipped),
        }
        Ok(())
    }

    /// The peer will send nothing more. If it dialled, it still gets the replies to its requests.
    fn end_of_input(&mut self) -> Result<(), TransportError> {
        self.ended.input = true;
        if self.ended.output || self.router.serves_accepted_stream() {
            Ok(())
        } else {
            Err(TransportError::Ended)
        }
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), TransportError> {
        if self.phase == Phase::Opening {
            self.channel.with_queue(|queue| queue.park(cx.waker()));
            return Ok(());
        }
        while !self.ended.output {
            let Some(Waiting { bytes, leave }) = self.waiting(cx) else {
                // Room that is not used is kept from the other streams of the connection.
                self.duplex.give_room_back();
                return Ok(());
            };
            let Poll::Ready(room) = self.duplex.poll_room(cx, leave, bytes.min(BATCH) + leave)? else {
                let parked = self.channel.with_queue(|queue| {
                    // A reply was queued meanwhile, which may use the reserve.
                    let parks = leave == 0 || queue.reply_bytes() == 0;
                    if parks {
                        queue.park_for_room(cx.waker());
                    }
                    parks
                });
                if parked {
                    return Ok(());
                }
                continue;
            };
            if self.batch.is_empty() {
                if self.waits_for_more() {
                    return Ok(());
                }
                self.batch.fill(&self.channel, room, self.reserve);
            }
            if let Some(piece) = self.batch.next(room) {
                self.duplex.send(piece)?;
            }
        }
        Ok(())
    }

    /// What waits to be written. If there is nothing, the queue will wake this task.
    fn waiting(&self, cx: &mut Context<'_>) -> Option<Waiting> {
        if !self.batch.is_empty() {
            // A batch that has been started is finished first.
            return Some(Waiting { bytes: self.batch.len(), leave: 0 });
        }
        self.channel.with_queue(|queue| {
            let (replies, bytes) = (queue.reply_bytes(), queue.bytes());
            if queue.is_empty() {
                queue.park(cx.waker());
                return None;
            }
            Some(Waiting { bytes: replies + bytes, leave: if replies > 0 { 0 } else { self.reserve } })
        })
    }

    /// Delays a batch once, so that callers can queue more.
    fn waits_for_more(&mut self) -> bool {
        self.yielded = !self.yielded && self.channel.pool().pending().open() > FEW_CALLS;
        self.yields = self.yielded;
        self.yielded
    }

    /// Whether the stream has come to its end in good order.
    fn is_done(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.channel.is_closed() && !self.ended.input {
            return false;
        }
        self.shuts_down = self.channel.is_closed() && self.router.serves_accepted_stream();
        if self.shuts_down {
            self.router.take_no_more_requests();
        }
        let late = self.channel.drained_by().is_some_and(|end| {
            let draining = self.draining.get_or_insert_with(|| Box::pin(sleep_until(end)));
            draining.as_mut().poll(cx).is_ready()
        });
        let idle = self.router.is_idle()
            && self.batch.is_empty()
            && self.channel.with_queue(|queue| queue.is_empty());
        if idle && !self.ended.output {
            self.ended.output = true;
            if self.router.serves_accepted_stream() {
                self.duplex.finish_with_status(&tonic::Status::ok(""));
            } else {
                self.duplex.finish();
            }
        }
        let done = self.ended.output && (self.ended.input || self.router.serves_accepted_stream());
        if late && !done {
            self.duplex.reset();
        }
        done || late
    }
}
