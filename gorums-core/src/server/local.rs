//! Calls to the own node: dispatched in process, in order and with release, with no network.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use tokio::time::{Instant, sleep_until};

use crate::id::MessageId;
use crate::link::channel::queue::{Body, Outgoing, Queue};
use crate::link::channel::{Channel, Connectivity};
use crate::link::node::Node;
use crate::link::serving::{Content, Dispatch, Request};
use crate::server::dispatch::Dispatcher;
use crate::server::registry::Registry;
use crate::server::services::Services;
use crate::server::session::{Peer, Session};
use crate::server::tasks::Tasks;
use crate::wire::{Message, Messages};

/// The local channel never breaks, so that there is one stream.
const EPOCH: u32 = 0;

/// Dispatches what callers queue, until the channel is closed.
pub(crate) async fn run(channel: Arc<Channel>, services: Services, registry: Option<Arc<Registry>>) {
    channel.set_connectivity(Connectivity::Up);
    channel.set_supports_cancel();
    let node = Some(Node::borrowed(channel.clone()));
    let peer = Peer { node, ..Peer::default() };
    let tasks = Tasks::default();
    let session = Session::new(peer, channel.clone(), tasks.clone(), registry);
    let messages = Messages::new(usize::MAX);
    let dispatcher = Dispatcher::new(services, session.clone());
    let mut local = Local { dispatcher, channel: channel.clone(), taken: VecDeque::new(), messages };
    let work = async {
        poll_fn(|cx| local.poll(cx)).await;
        // What handlers have detached may take longer than they do.
        tasks.tracker.close();
        tasks.tracker.wait().await;
    };
    finish(&channel, work).await;
    session.close();
    tasks.abort.cancel();
    tasks.tracker.close();
    tasks.tracker.wait().await;
    channel.end(EPOCH, None);
}

/// Waits for `work`, but no longer than closing the channel may take.
pub(crate) async fn finish(channel: &Channel, work: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = work => {}
        () = drained(channel) => {}
        () = channel.pool().aborting().cancelled() => {}
    }
}

/// Resolves when the channel has been closed for as long as closing may wait.
async fn drained(channel: &Channel) {
    channel.closed().await;
    if let Some(end) = channel.drained_by() {
        sleep_until(end).await;
    }
}

struct Local {
    dispatcher: Dispatcher,
    channel: Arc<Channel>,
    /// Kept for its memory.
    taken: VecDeque<Outgoing>,
    /// What callers have to say of calls that they have given up.
    messages: Messages,
}

/// Passes in one go, before other tasks have their turn.
const MAX_PASSES: usize = 4;

impl Local {
    /// Ready when the channel is closed and every handler has finished.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.channel.with_queue(Queue::unpark);
        for _ in 0..MAX_PASSES {
            let (cancelled, admitted) = self.channel.with_queue(|queue| {
                if !self.dispatcher.is_crowded() {
                    queue.take(usize::MAX, true, &mut self.taken, Instant::now);
                }
                if self.taken.is_empty() {
                    queue.park(cx.waker());
                }
                (queue.take_replies(), queue.admit())
            });
            let progress = !self.taken.is_empty();
            if progress || !admitted.is_empty() {
                self.channel.made_room(&admitted);
            }
            self.dispatcher.begin();
            if progress {
                let mut taken = mem::take(&mut self.taken);
                let now = Instant::now();
                taken.drain(..).for_each(|request| self.take(request, now, cx));
                self.taken = taken;
            }
            if !cancelled.is_empty() {
                self.cancel(cancelled.freeze());
            }
            if !self.dispatcher.start(cx) && !progress {
                let finished = self.channel.is_closed() && self.dispatcher.is_idle();
                return if finished { Poll::Ready(()) } else { Poll::Pending };
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn take(&mut self, request: Outgoing, now: Instant, cx: &mut Context<'_>) {
        if self.channel.mark_sent(&request, EPOCH).is_none() {
            return;
        }
        let (id, size) = (request.id, request.len());
        let content = match request.body {
            Body::Local(request) => Content::Local(request),
            Body::Short(_) | Body::Shared(_) | Body::Copied(_) => unreachable!("it is the own node's queue"),
        };
        self.dispatcher.push(Request { id, content, size, received: now }, cx);
    }

    /// Takes the cancellations that callers have queued.
    fn cancel(&mut self, messages: Bytes) {
        self.messages.add(messages);
        while let Ok(Some(message)) = self.messages.next_message() {
            if let Ok(message) = Message::parse(&message) {
                self.dispatcher.cancel(MessageId::from_wire(message.id()));
            }
        }
    }
}
