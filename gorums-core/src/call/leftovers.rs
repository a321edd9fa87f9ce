//! What a call leaves behind when it has succeeded: requests that wait in the queues of slower nodes.
//!
//! The queues hold them, up to their limit. When a queue is full, the call waits, so that callers go no
//! faster than the nodes that keep up. A node that does not keep up is left behind.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use smallvec::SmallVec;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::link::node::Node;
use crate::link::queue::{CHECK, Leave, Left};

/// Resolves when each request is in the queue of its node, or the node has [missed](Self::take_missed) it.
///
/// Dropping it earlier withdraws the requests that have no room yet.
pub(super) struct Leftovers {
    waiting: SmallVec<[(Node, Left); 2]>,
    /// The nodes that have missed their request.
    missed: SmallVec<[(Node, Left); 2]>,
    waker: Arc<AtomicWaker>,
    /// When to check next whether the nodes keep up.
    patience: Pin<Box<Sleep>>,
    /// When nobody waits any longer.
    deadline: Option<Instant>,
}

/// The end of the patience that begins now.
fn patience(deadline: Option<Instant>) -> Instant {
    let end = Instant::now() + CHECK;
    deadline.map_or(end, |deadline| deadline.min(end))
}

impl Leftovers {
    #[cold]
    fn new(deadline: Option<Instant>) -> Self {
        let (waker, patience) = (Arc::new(AtomicWaker::new()), Box::pin(sleep_until(patience(deadline))));
        Self { waiting: SmallVec::new(), missed: SmallVec::new(), waker, patience, deadline }
    }

    /// Hands a request over to the queue of its node, or to `leftovers` while the queue has no room.
    #[inline]
    pub(super) fn leave(
        leftovers: &mut Option<Box<Self>>,
        node: &Node,
        left: Left,
        deadline: Option<Instant>,
    ) -> Leave {
        let leave = node.channel().leave(left, None);
        if leave == Leave::Waits {
            let leftovers = leftovers.get_or_insert_with(|| Box::new(Self::new(deadline)));
            leftovers.waiting.push((node.clone(), left));
        }
        leave
    }

    /// The nodes that have missed their request so far.
    pub(super) fn take_missed(&mut self) -> SmallVec<[(Node, Left); 2]> {
        std::mem::take(&mut self.missed)
    }

    /// Withdraws the requests that have no room yet. Returns their nodes, which do not get them.
    pub(super) fn withdraw(&mut self) -> impl Iterator<Item = Node> {
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        waiting.filter(|(node, left)| node.channel().withdraw(left.id, left.place)).map(|(node, _)| node)
    }
}

impl Future for Leftovers {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        this.waker.register(cx.waker());
        loop {
            let (waker, missed) = (&this.waker, &mut this.missed);
            this.waiting.retain(|(node, left)| {
                let leave = node.channel().leave(*left, Some(waker));
                if leave == Leave::Missed {
                    missed.push((node.clone(), *left));
                }
                leave == Leave::Waits
            });
            if this.waiting.is_empty() {
                return Poll::Ready(());
            }
            ready!(this.patience.as_mut().poll(cx));
            this.patience.as_mut().reset(patience(this.deadline));
            this.waiting.iter().for_each(|(node, _)| node.channel().judge());
        }
    }
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        for (node, left) in &self.waiting {
            node.channel().give_up(left.id, left.place);
        }
    }
}
