//! Detaches the unsent work of a successful or uncancellable call, so that slower nodes still receive it
//! after the call has returned.
//!
//! If a node's [backlog](crate::backlog) has no room for the work, the call waits.

use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::backlog::{Detach, LeftBehind};
use crate::error::{Fault, NodeErrorKind};
use crate::id::MessageId;
use crate::link::handling;
use crate::link::node::Node;
use crate::link::queue::UnsentRequest;
use crate::util::alarm::{Alarm, earlier};

/// The state of a call that is waiting for room in its nodes' backlogs. Each backlog wakes the call when it
/// has room, so this type only tracks the time limit.
pub(super) struct RoomWait {
    since: Instant,
    gives_up_at: Option<Instant>,
    alarm: Alarm,
}

impl RoomWait {
    /// Begins a wait that ends at `deadline`. Unless `ignores_handler` is set, the wait may end earlier, so
    /// that the handler that made the call has time left to reply.
    pub(super) fn new(deadline: Option<Instant>, ignores_handler: bool) -> Self {
        let handler_limit = handling::limit_for_optional_wait().filter(|_| !ignores_handler);
        Self { since: Instant::now(), gives_up_at: earlier(deadline, handler_limit), alarm: Alarm::default() }
    }

    /// Returns `Ready` when the call must stop waiting.
    pub(super) fn poll_over(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.alarm.poll_at(self.gives_up_at, cx)
    }
}

/// Returns the fault for a lagging node that a call left behind before sending it the request.
pub(super) fn left_behind(waited: Duration) -> Fault {
    Fault::unsent(NodeErrorKind::Lagging, Some(Arc::new(LeftBehind { waited })))
}

/// Work that a call has not yet sent to a node.
#[derive(Clone, Copy)]
pub(super) enum UnsentWork {
    /// A request in the node's queue.
    Request(UnsentRequest),
    /// A queued request that belongs to an uncancellable call.
    Uncancellable(UnsentRequest),
    /// The remaining chunks of the upload with this id.
    Upload(MessageId),
}

impl UnsentWork {
    /// Tries to let the work continue after its call returns. If the work is dropped instead, the call must
    /// [fail](Self::fail) it.
    fn detach(self, node: &Node, caller: &Waker) -> Detach {
        match self {
            Self::Request(unsent) | Self::Uncancellable(unsent) => node.channel().detach(unsent, caller),
            Self::Upload(id) => node.channel().uploads().detach(id, caller),
        }
    }

    /// Drops blocked work, unless it has just been sent.
    fn give_up(self, node: &Node) -> Detach {
        match self {
            Self::Request(unsent) | Self::Uncancellable(unsent)
                if !node.channel().withdraw(unsent.id, unsent.place) =>
            {
                Detach::Accepted
            }
            Self::Request(_) | Self::Uncancellable(_) | Self::Upload(_) => Detach::Dropped,
        }
    }

    /// Fails work that was dropped. If the caller still reads late replies, it receives the error. Otherwise,
    /// the node counts as having missed the call.
    fn fail(self, node: &Node, waited: Duration) {
        match self {
            Self::Request(unsent) | Self::Uncancellable(unsent) => {
                node.channel().fail(unsent.id, left_behind(waited));
            }
            Self::Upload(id) => {
                node.channel().fail(id, Fault { sent: true, ..left_behind(waited) });
                self.abandon(node);
            }
        }
    }

    /// Cleans up blocked work after its call has stopped waiting.
    fn abandon(self, node: &Node) {
        match self {
            // The request may have been accepted or sent since the call was last polled.
            Self::Uncancellable(_) => match self.detach(node, Waker::noop()) {
                Detach::Accepted => {}
                Detach::Blocked => _ = self.give_up(node),
                Detach::Dropped => self.fail(node, Duration::ZERO),
            },
            Self::Request(unsent) => node.channel().withdraw_or_cancel(unsent.id, unsent.place),
            Self::Upload(id) => node.channel().withdraw_or_cancel(id, None),
        }
    }
}

/// The unsent requests and uploads of one call that do not fit in their nodes' backlogs yet. Dropping this
/// value [abandons](UnsentWork::abandon) them.
pub(super) struct PendingDetach {
    blocked_work: SmallVec<(Node, UnsentWork), 2>,
    /// The nodes whose work was dropped while the call waited.
    pub(super) nodes_with_dropped_work: Vec<Node>,
    wait: RoomWait,
}

impl PendingDetach {
    /// Detaches `work` immediately if the node has room. Otherwise, adds it to `pending_detach`, which the
    /// call must then poll.
    pub(super) fn detach_or_block(
        pending_detach: &mut Option<Box<Self>>,
        node: &Node,
        work: UnsentWork,
        deadline: Option<Instant>,
    ) -> Detach {
        let outcome = work.detach(node, Waker::noop());
        match outcome {
            Detach::Accepted => {}
            Detach::Dropped => work.fail(node, Duration::ZERO),
            Detach::Blocked => {
                tracing::debug!(node = %node.id(), "call is waiting for room in the node's backlog");

                let ignores_handler = match work {
                    UnsentWork::Request(unsent) => unsent.call_needs_node,
                    UnsentWork::Uncancellable(_) => true,
                    UnsentWork::Upload(_) => false,
                };

                let begin = || {
                    let wait = RoomWait::new(deadline, ignores_handler);
                    Box::new(Self {
                        blocked_work: SmallVec::new(),
                        nodes_with_dropped_work: Vec::new(),
                        wait,
                    })
                };
                pending_detach.get_or_insert_with(begin).blocked_work.push((node.clone(), work));
            }
        }

        outcome
    }

    /// Returns `Ready` once every blocked request or upload has been accepted into its node's backlog or
    /// dropped.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.retain_blocked(&|node, work| work.detach(node, cx.waker()));
        if !self.blocked_work.is_empty() {
            ready!(self.wait.poll_over(cx));
            self.retain_blocked(&|node, work| work.give_up(node));
        }
        Poll::Ready(())
    }

    fn retain_blocked(&mut self, decide: &dyn Fn(&Node, UnsentWork) -> Detach) {
        self.blocked_work.retain(|(node, work)| {
            let outcome = decide(node, *work);
            if outcome == Detach::Dropped {
                work.fail(node, self.wait.since.elapsed());
                self.nodes_with_dropped_work.push(node.clone());
            }
            outcome == Detach::Blocked
        });
    }
}

impl Drop for PendingDetach {
    fn drop(&mut self) {
        self.blocked_work.iter().for_each(|(node, work)| work.abandon(node));
    }
}
