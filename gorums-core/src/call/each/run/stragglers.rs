//! Lets the unfinished functions of a successful call go on in tasks of their own, as far as their nodes have room for them.

use std::mem;
use std::task::{Context, Poll, Waker};

use futures_util::StreamExt;
use tokio::runtime::Handle;
use tracing::Instrument;

use super::{Run, State};
use crate::backlog::Detach;
use crate::call::detach::RoomWait;
use crate::call::each::attempt::Attempt;
use crate::error::NodeErrorKind;

impl<T> Run<'_, T> {
    /// Ready when the call may return: each unfinished function was granted a permit to continue in the background, or
    /// its node lags. Keeps polling the functions meanwhile. A staged call is ready at once, because it cancels them
    /// instead.
    pub(crate) fn poll_room_for_stragglers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.options.stage.is_some() {
            return Poll::Ready(());
        }
        self.finish_woken_stragglers(cx);
        while self.request_permits_and_check_blocked(cx.waker()) {
            if self.poll_next(cx).is_pending() {
                return self.room_wait.get_or_insert_with(|| RoomWait::new(None, false)).poll_over(cx);
            }
        }
        Poll::Ready(())
    }

    /// Polls the functions that are ready to go on. Replies arrive in batches, so many of them finish here, and need no tasks.
    fn finish_woken_stragglers(&mut self, cx: &mut Context<'_>) {
        self.running_attempts.iter_mut().for_each(Attempt::contain_panics);
        while let Poll::Ready(Some((target, result))) = self.running_attempts.poll_next_unpin(cx) {
            self.record_attempt_result(target, result);
        }
    }

    /// Requests a permit for each running function. Returns whether the call has to wait for any of the permits.
    fn request_permits_and_check_blocked(&mut self, caller: &Waker) -> bool {
        let mut is_blocked = false;
        for node in self.nodes.iter_mut().filter(|node| matches!(node.state, State::Running(_))) {
            if node.straggler_permit.is_none() {
                node.straggler_permit = node.peer.request_straggler_permit(&self.options, self.started);
            }
            let permit = node.straggler_permit.as_ref();
            is_blocked |= permit.is_some_and(|permit| permit.try_detach(caller) == Detach::Blocked);
        }
        is_blocked
    }
}

impl<T> Drop for Run<'_, T> {
    /// If the call has succeeded, spawns a task for each unfinished function whose permit was granted, and counts a
    /// miss for every other node that has not succeeded. A staged call cancels its functions instead.
    fn drop(&mut self) {
        if self.options.stage.is_some() {
            return self.fail_unfinished_nodes(&NodeErrorKind::Cancelled);
        }
        if !self.has_succeeded {
            return;
        }
        self.request_permits_and_check_blocked(Waker::noop());
        for attempt in &mut self.running_attempts {
            let node = &mut self.nodes[attempt.node_index];
            let permit = node.straggler_permit.take();
            let permit = permit.filter(|permit| permit.try_detach(Waker::noop()) == Detach::Accepted);
            if let (Some(permit), State::Running(since), Ok(runtime)) =
                (permit, &node.state, Handle::try_current())
            {
                // The timer of the call is set for the same deadline, so one straggler needs none of its own.
                let alarm = mem::take(&mut self.expiry.alarm);
                let straggler = attempt.take().run_as_straggler(permit, *since, self.expiry.deadline, alarm);
                crate::task::spawn_on(&runtime, Box::pin(straggler.in_current_span()));
            } else {
                node.peer.record_missed("it has no room for more stragglers");
            }
        }
        let failed = self.nodes.iter().filter(|node| matches!(node.state, State::Failed | State::Waiting));
        failed.for_each(|node| node.peer.record_missed("its function failed"));
    }
}
