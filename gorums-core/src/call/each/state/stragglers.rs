//! Finds room for a successful call's unfinished functions, and counts a miss for each node that has no room.

use std::task::{Context, Poll, Waker};

use tokio::runtime::Handle;
use tokio::time::Instant;

use super::{RunState, State};
use crate::backlog::Detach;
use crate::call::detach::RoomWait;
use crate::call::each::peer::StragglerPermit;

impl RunState {
    /// Requests a permit for each running function. Returns whether the call has to wait for any of the
    /// permits.
    pub(in crate::call::each) fn request_permits_and_check_blocked(&mut self, caller: &Waker) -> bool {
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

    /// Returns `Ready` when the call must stop waiting for permits.
    pub(in crate::call::each) fn poll_room_wait_over(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.room_wait.get_or_insert_with(|| RoomWait::new(None, false)).poll_over(cx)
    }

    /// Takes a running function's granted permit, along with its start time and the runtime for its task. If
    /// any of these is unavailable, counts a miss and returns `None`.
    pub(in crate::call::each) fn take_permit(
        &mut self,
        target: usize,
    ) -> Option<(StragglerPermit, Instant, Handle)> {
        let node = &mut self.nodes[target];
        let permit = node.straggler_permit.take();
        let permit = permit.filter(|permit| permit.try_detach(Waker::noop()) == Detach::Accepted);
        if let (Some(permit), State::Running(since), Ok(runtime)) =
            (permit, &node.state, Handle::try_current())
        {
            return Some((permit, *since, runtime));
        }

        node.peer.record_missed("the node's straggler limit was reached");
        None
    }

    /// Counts a miss for each node that has failed or is waiting for a retry.
    pub(in crate::call::each) fn record_failed_nodes_as_missed(&self) {
        let failed = self.nodes.iter().filter(|node| matches!(node.state, State::Failed | State::Waiting));
        failed.for_each(|node| node.peer.record_missed("its function failed"));
    }
}
