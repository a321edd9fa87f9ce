//! The transport to the own node: requests go from its queue to its router as they are, without being encoded.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;

use tokio::time::Instant;

use crate::id::MessageId;
use crate::link::channel::Channel;
use crate::link::channel::driver::{Driver, End, Next, Transport};
use crate::link::channel::queue::{Body, Outgoing};
use crate::link::router::MessageRouter;
use crate::link::serving::{Content, Handling, Request};
use crate::transport::TransportError;
use crate::wire::{Message, Messages};

/// It never breaks, so there is one stream.
const EPOCH: u32 = 0;

/// Has what callers queue handled in this process, until the channel is closed.
pub(crate) async fn run(channel: Arc<Channel>, handling: Box<dyn Handling>) {
    channel.set_supports_cancel();
    channel.go_up();
    let router = MessageRouter::new(channel.clone(), Some(handling.dispatcher(None)));
    let mut driver = Driver::new(Loopback::default(), router, EPOCH);
    let mut aborted = pin!(channel.pool().aborting().cancelled());
    driver.run(|_, cx| aborted.as_mut().poll(cx).map(|()| End::Closed)).await;
    drop(driver);
    handling.end().await;
}

#[derive(Default)]
struct Loopback {
    /// Empty between passes; kept to reuse its memory.
    taken: VecDeque<Outgoing>,
}

impl Transport for Loopback {
    fn receive(&mut self, router: &mut MessageRouter, cx: &mut Context<'_>) -> Result<bool, TransportError> {
        let now = Instant::now();
        let (cancellations, admitted) = router.channel().with_queue(|queue| {
            if !router.is_crowded() {
                queue.take(usize::MAX, true, &mut self.taken, || now);
            }
            ((queue.reply_bytes() > 0).then(|| queue.take_replies()), queue.admit())
        });
        router.channel().made_room(&admitted);
        for request in self.taken.drain(..) {
            let (id, size) = (request.id, request.len());
            if router.channel().mark_sent(&request, EPOCH).is_some() {
                let Body::Local(request) = request.body else { unreachable!("it is the own node's queue") };
                router.request(Request { id, content: Content::Local(request), size, received: now }, cx);
            }
        }
        if let Some(cancellations) = cancellations {
            let mut messages = Messages::new(usize::MAX);
            messages.add(cancellations.freeze());
            while let Some(message) = messages.next_message()? {
                router.cancel(MessageId::from_wire(Message::parse(&message)?.id()));
            }
        }
        Ok(false)
    }

    /// Handlers give their replies to the calls themselves, and the next pass receives what is queued.
    fn send(&mut self, router: &MessageRouter, cx: &mut Context<'_>) -> Result<Next, TransportError> {
        Ok(router.channel().with_queue(|queue| {
            if queue.is_empty() || queue.reply_bytes() == 0 && router.is_crowded() {
                queue.park(cx.waker());
                Next::WhenWoken
            } else {
                Next::AfterOtherTasks
            }
        }))
    }

    fn close(&mut self, router: &mut MessageRouter) -> bool {
        router.channel().is_closed() && router.is_idle()
    }

    fn abandon(&mut self, _: &End) -> Vec<Outgoing> {
        Vec::new()
    }
}
