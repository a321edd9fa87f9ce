//! The task that owns a stream, be it dialled, accepted or within the process. It alone writes, reads, and decides that
//! the stream has ended (I2).
//!
//! Each pass routes the messages that have arrived, starts the requests whose turn it is, and sends the queued messages.
//! A pass never waits, and the work in each pass is bounded.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::time::{Sleep, sleep_until};

use crate::link::channel::queue::{Outgoing, Queue};
use crate::link::channel::{Channel, resend};
use crate::link::router::MessageRouter;
use crate::link::serving::Dispatch;
use crate::parts::{Part, Parts};
use crate::transport::TransportError;

/// How many passes are made before other tasks get their turn.
const MAX_PASSES: usize = 16;

/// Carries the messages of a channel: over a [network](super::network), or [within the process](super::loopback).
///
/// No method waits. One that cannot go on has `cx` woken when it can.
pub(crate) trait Transport {
    /// Gives the messages that have arrived to the router. True if there may be more.
    fn receive(&mut self, router: &mut MessageRouter, cx: &mut Context<'_>) -> Result<bool, TransportError>;

    /// Sends what waits in the queue of the router's channel, as far as the peer has room.
    fn send(&mut self, router: &MessageRouter, cx: &mut Context<'_>) -> Result<Next, TransportError>;

    /// Closes the stream step by step, if one of its ends wants that. True when it is closed.
    fn close(&mut self, router: &mut MessageRouter) -> bool;

    /// Gives up what is left of the stream. Returns the requests that were sent and may be sent again, oldest first.
    fn abandon(&mut self, end: &End) -> Vec<Outgoing>;
}

/// When the next pass is due.
#[derive(Clone, Copy)]
pub(crate) enum Next {
    Now,
    AfterOtherTasks,
    WhenWoken,
}

/// How a stream ended.
pub(crate) enum End {
    /// This end closed it, or the peer did after this end had finished.
    Closed,
    Lost(TransportError),
}

/// Runs one stream of a channel. Dropping it [ends](Self::end) the stream as closed.
pub(crate) struct Driver<T: Transport> {
    transport: T,
    router: MessageRouter,
    /// The number of the stream, until it has ended.
    epoch: Option<u32>,
    /// Ready when the time is over that closing may take.
    draining: Option<Pin<Box<Sleep>>>,
}

impl<T: Transport> Driver<T> {
    pub(crate) fn new(transport: T, router: MessageRouter, epoch: u32) -> Self {
        Self { transport, router, epoch: Some(epoch), draining: None }
    }

    pub(crate) fn channel(&self) -> &Arc<Channel> {
        self.router.channel()
    }

    pub(crate) fn transport(&mut self) -> &mut T {
        &mut self.transport
    }

    /// Runs the stream until it is over. `watch` runs in the same task, and may find another reason why it is.
    pub(crate) async fn run(
        &mut self,
        mut watch: impl FnMut(&mut Self, &mut Context<'_>) -> Poll<End>,
    ) -> End {
        const WATCH: usize = 0;
        const STREAM: usize = 1;
        const CLOSING: usize = 2;
        let parts = Parts::<3>::new();
        let mut closing = pin!(self.channel().pool().closing().clone().cancelled_owned().fuse());
        poll_fn(|cx| {
            parts.poll(cx, |part, cx| match part {
                WATCH => watch(self, cx).into(),
                STREAM => self.poll(cx),
                CLOSING.. => {
                    if closing.as_mut().poll(cx).is_ready() {
                        self.channel().close();
                        parts.wake(STREAM);
                    }
                    Part::Waits
                }
            })
        })
        .await
    }

    /// Does what can be done now. Ready when the stream is over.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Part<End> {
        self.channel().with_queue(Queue::unpark);
        for _ in 0..MAX_PASSES {
            match self.pass(cx) {
                Err(error) => return Part::Ready(End::Lost(error)),
                Ok(_) if self.transport.close(&mut self.router) || self.is_late(cx) => {
                    return Part::Ready(End::Closed);
                }
                Ok(Next::Now) => {}
                Ok(Next::AfterOtherTasks) => break,
                Ok(Next::WhenWoken) => return Part::Waits,
            }
        }
        Part::Yields
    }

    fn pass(&mut self, cx: &mut Context<'_>) -> Result<Next, TransportError> {
        self.router.begin();
        let more_to_receive = self.transport.receive(&mut self.router, cx)?;
        self.router.start_requests(cx);
        let next = self.transport.send(&self.router, cx)?;
        // Replies that were sent make room for the replies of others.
        Ok(if more_to_receive || self.router.may_start() { Next::Now } else { next })
    }

    /// Whether the channel has been closed for longer than closing may take.
    fn is_late(&mut self, cx: &mut Context<'_>) -> bool {
        self.channel().drained_by().is_some_and(|end| {
            self.draining.get_or_insert_with(|| Box::pin(sleep_until(end))).as_mut().poll(cx).is_ready()
        })
    }

    /// Takes the stream down. Returns its dispatcher, which has yet to [finish](Dispatch::finish).
    ///
    /// The calls over the stream learn of its end first, and the handlers then. So a handler that calls its caller back gets
    /// the cause, and not a mere cancellation.
    pub(crate) fn end(&mut self, end: &End) -> Option<Box<dyn Dispatch>> {
        let epoch = self.epoch.take()?;
        let unanswered = self.transport.abandon(end);
        let channel = self.channel();
        match end {
            // Only the end that dialled can connect again.
            End::Lost(error) if !channel.pool().is_inbound() => {
                resend::settle(channel, epoch, unanswered, error);
            }
            // An aborted server may drop a connection before its streams. For callers, it was closed and did not break.
            End::Lost(error) if !channel.pool().closing().is_cancelled() => {
                channel.end(epoch, Some(&error.to_source()));
            }
            End::Lost(_) | End::Closed => channel.end(epoch, None),
        }
        self.router.detach().inspect(|dispatcher| dispatcher.close())
    }
}

impl<T: Transport> Drop for Driver<T> {
    fn drop(&mut self) {
        self.end(&End::Closed);
    }
}
