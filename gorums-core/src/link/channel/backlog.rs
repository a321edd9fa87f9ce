//! Connects a channel's [backlog](crate::backlog) to its timer and to the node's state.

use std::sync::Arc;
use std::task::Waker;

use tokio::time::Instant;

use super::Channel;
use crate::backlog::timer::{Check, Owner};
use crate::backlog::{Detach, wake_all};
use crate::link::endpoint::state::Connectivity;
use crate::link::queue::{Queue, UnsentRequest};

impl Channel {
    /// Lets a queued request outlive its call. If the queue has no room, `caller` is woken when the call
    /// should try again.
    pub(crate) fn detach(self: &Arc<Self>, unsent: UnsentRequest, caller: &Waker) -> Detach {
        let now = Instant::now();
        self.change_queue(now, |queue| {
            queue.backlog.set_node(self.id(), self.counters().round_trip());
            queue.detach(unsent, caller, now)
        })
    }

    /// Runs `change` on the queue, then wakes the affected calls and starts the backlog's timer if needed.
    pub(super) fn change_queue<T>(self: &Arc<Self>, now: Instant, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let output = change(&mut queue);
        let woken = queue.backlog.settle(|| now);
        queue.backlog.start_timer(self, self.pool.home_runtime(), now);
        drop(queue);

        wake_all(&woken);
        output
    }

    /// Applies `change` to the queue, and wakes the calls that this unblocks. `change` must only free up
    /// room, because this method does not start the backlog's timer.
    pub(crate) fn make_room<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let (output, admitted) = self.with_queue(|queue| (change(queue), queue.unblock_calls()));
        wake_all(&admitted);
        output
    }
}

impl Owner for Channel {
    fn check(self: Arc<Self>, timer: &Waker) -> Check {
        let now = Instant::now();
        let (mut check, is_at_rest) = self.with_queue(|queue| {
            queue.backlog.set_node(self.id(), self.counters().round_trip());
            queue.expire_if_due(now);
            (queue.backlog.check_for_timer(timer, now), queue.backlog.is_at_rest(now))
        });
        if is_at_rest {
            self.trim();
        }

        // A node also stops lagging when it reconnects. Ignore that case, because the reconnect has already
        // updated the state and is logged elsewhere.
        check.lag_change = check.lag_change.filter(|is_lagging| *is_lagging || self.is_lagging());
        if let Some(is_lagging) = check.lag_change {
            let state = if is_lagging { Connectivity::Lagging } else { Connectivity::Up };
            self.set_connectivity_if(Connectivity::is_up, state);
            check.address_and_missed = Some((self.address().clone(), self.endpoint.stats(0).missed));
        }
        check
    }
}
