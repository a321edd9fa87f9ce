//! Detaches the unsent work of a successful call, so that slower nodes still get it after the call has returned.
//!
//! A node has room for only so much of such work. Without room, the call waits for as long as the
//! [budget](crate::backlog::budget) of the node lasts.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::task::AtomicWaker;
use smallvec::SmallVec;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::backlog::budget::{CHECK_INTERVAL, Detach};
use crate::error::{Fault, NodeErrorKind};
use crate::id::MessageId;
use crate::link::calls::handling;
use crate::link::node::Node;
use crate::link::queue::UnsentRequest;

/// What a call has yet to send to one node.
#[derive(Clone, Copy)]
pub(super) enum UnsentWork {
    /// A request in the queue of the node.
    Request(UnsentRequest),
    /// The remaining chunks of the upload with this id.
    Upload(MessageId),
}

impl UnsentWork {
    /// Tries to let the work continue after its call returns. If the node's backlog is full, the call is woken when
    /// there is room: through `request_waker` for a request, and through `upload_waker` for an upload.
    fn detach(self, node: &Node, request_waker: Option<&Arc<AtomicWaker>>, upload_waker: &Waker) -> Detach {
        let channel = node.channel();
        match self {
            Self::Request(unsent) => channel.detach(unsent, request_waker),
            Self::Upload(id) => {
                let outcome =
                    channel.uploads().detach(id, channel.pool().options().queue_limit, upload_waker);
                if outcome == Detach::Dropped {
                    self.withdraw_or_cancel(node);
                }
                outcome
            }
        }
    }

    /// Whether the call waits for room even if the node lags.
    fn needs_node(self) -> bool {
        matches!(self, Self::Request(unsent) if unsent.call_needs_node)
    }

    /// When the mere passing of time may unblock the work: the node's budget runs out, or requests ahead of it expire.
    fn next_check(self, node: &Node) -> Option<Instant> {
        let soon = Instant::now() + CHECK_INTERVAL;
        if self.needs_node() {
            Some(node.channel().with_queue(|queue| queue.next_expiry())?.max(soon))
        } else {
            Some(soon)
        }
    }

    /// Drops blocked work, and tells a caller that reads its stragglers.
    fn leave_behind(self, node: &Node) {
        match self {
            Self::Request(unsent) if node.channel().withdraw(unsent.id, unsent.place) => {
                node.channel().fail(unsent.id, Fault::unsent(NodeErrorKind::Lagging, None));
            }
            Self::Request(_) => {}
            Self::Upload(_) => self.withdraw_or_cancel(node),
        }
    }

    fn withdraw_or_cancel(self, node: &Node) {
        match self {
            Self::Request(unsent) => node.channel().withdraw_or_cancel(unsent.id, unsent.place),
            Self::Upload(id) => {
                node.channel().fail(id, Fault::sent(NodeErrorKind::Lagging, None));
                node.channel().withdraw_or_cancel(id, None);
            }
        }
    }
}

/// The unsent requests and uploads of one call that do not fit in their nodes' backlogs yet. Dropping this value
/// withdraws or cancels them.
#[derive(Default)]
pub(super) struct PendingDetach {
    blocked_work: SmallVec<[(Node, UnsentWork); 2]>,
    /// The nodes whose work was dropped while the call waited.
    pub(super) nodes_with_dropped_work: SmallVec<[Node; 2]>,
    waker: Arc<AtomicWaker>,
    budget_check_timer: Option<Pin<Box<Sleep>>>,
    deadline: Option<Instant>,
    /// When the blocked work is dropped, to leave time to the handler that made the call.
    gives_up_at: Option<Instant>,
}

impl PendingDetach {
    /// Detaches `work` at once if the node has room. Otherwise adds it to `pending_detach`, which the call then has to poll.
    #[inline]
    pub(super) fn detach_or_block(
        pending_detach: &mut Option<Box<Self>>,
        node: &Node,
        work: UnsentWork,
        deadline: Option<Instant>,
    ) -> Detach {
        let outcome = work.detach(node, None, Waker::noop());
        if outcome == Detach::Blocked {
            tracing::debug!(node = %node.id(), "call waits for room in the node's backlog");
            let pending_detach = pending_detach.get_or_insert_default();
            pending_detach.blocked_work.push((node.clone(), work));
            if !work.needs_node() {
                pending_detach.gives_up_at = handling::limit_for_optional_wait();
            }
            pending_detach.deadline = deadline.into_iter().chain(pending_detach.gives_up_at).min();
        }
        outcome
    }

    /// Ready when each blocked request or upload was accepted into its node's backlog, or dropped.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.waker.register(cx.waker());
        loop {
            self.blocked_work.retain(|(node, work)| {
                let outcome = work.detach(node, Some(&self.waker), cx.waker());
                if outcome == Detach::Dropped {
                    self.nodes_with_dropped_work.push(node.clone());
                }
                outcome == Detach::Blocked
            });
            if self.gives_up_at.is_some_and(|at| Instant::now() >= at) {
                self.blocked_work.drain(..).for_each(|(node, work)| work.leave_behind(&node));
            }
            if self.blocked_work.is_empty() {
                return Poll::Ready(());
            }
            if self.budget_check_timer.is_none() {
                let checks = self.blocked_work.iter().filter_map(|(node, work)| work.next_check(node));
                self.budget_check_timer =
                    checks.chain(self.deadline).min().map(|at| Box::pin(sleep_until(at)));
            }
            let Some(next_check) = &mut self.budget_check_timer else { return Poll::Pending };
            ready!(next_check.as_mut().poll(cx));
            self.budget_check_timer = None;
            self.blocked_work.iter().for_each(|(node, _)| node.channel().expire_to_unblock_calls());
        }
    }

    /// Withdraws the requests that still have no room. Returns their nodes.
    pub(super) fn withdraw_blocked_requests(&mut self) -> impl Iterator<Item = Node> {
        let is_withdrawn = |(node, work): &(Node, UnsentWork)| matches!(work, UnsentWork::Request(unsent) if node.channel().withdraw(unsent.id, unsent.place));
        std::mem::take(&mut self.blocked_work).into_iter().filter(is_withdrawn).map(|(node, _)| node)
    }
}

impl Drop for PendingDetach {
    fn drop(&mut self) {
        self.blocked_work.iter().for_each(|(node, work)| work.withdraw_or_cancel(node));
    }
}
