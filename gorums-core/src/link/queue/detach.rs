//! Takes over the queued requests of calls that succeeded without the node, as long as the
//! [backlog](crate::backlog) has room.

use std::task::Waker;

use tokio::time::Instant;

use super::{AcceptState, Awaits, Holder, Queue};
use crate::backlog::budget::Event;
use crate::backlog::{Detach, Waits, Work};
use crate::id::MessageId;
use crate::link::ids::Place;

/// A request that is still queued when its call is ready to return.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnsentRequest {
    pub(crate) id: MessageId,
    pub(crate) place: Option<Place>,
    /// What the caller still expects from the request once it is detached.
    pub(crate) awaits: Awaits,
    /// Whether the call needs this node. If so, it waits for room even if the node is lagging.
    pub(crate) call_needs_node: bool,
    /// When the call started.
    pub(crate) started: Instant,
}

impl Queue {
    /// Tries to let a queued request outlive its call. If there is no room, either the call is blocked or the
    /// request is withdrawn.
    pub(crate) fn detach(&mut self, unsent: UnsentRequest, caller: &Waker, now: Instant) -> Detach {
        let UnsentRequest { id, place, awaits, call_needs_node, started } = unsent;
        let Some(index) = self.backlog.work.find(id, place) else {
            return if self.take_unreported_failure(id, place) { Detach::Dropped } else { Detach::Accepted };
        };

        let request = &mut self.backlog.work.requests[index];
        let event = match request.holder {
            Holder::Call => Event::Added { work: request.memory_size(), started },
            Holder::BlockedCall => Event::Other,
            Holder::Queue | Holder::Nobody => return Detach::Accepted,
        };
        let waits = if call_needs_node {
            Waits::Always
        } else if matches!(self.accept_state, AcceptState::Open) && !request.is_past_deadline(now) {
            Waits::UnlessLagging
        } else {
            Waits::Never
        };

        request.awaits = awaits;
        request.holder = Holder::BlockedCall;
        let place = request.place;
        let is_uncancellable = request.is_uncancellable;
        let outcome = self.backlog.detach(place, waits, caller, event, now);

        // An uncancellable request takes any remaining room, even if the node is lagging or other calls are
        // waiting.
        if is_uncancellable && outcome != Detach::Accepted && self.backlog.work.try_detach(place) {
            self.backlog.stop_waiting(place);
            // If the call was blocked, `backlog.detach` has already recorded `event`. Otherwise, record it
            // here.
            if outcome == Detach::Dropped {
                self.backlog.update(event, now);
            }
            return Detach::Accepted;
        }

        match outcome {
            Detach::Dropped => _ = self.withdraw(id, place),
            Detach::Blocked if self.backlog.work.has_probe() => self.expire(now),
            Detach::Blocked | Detach::Accepted => {}
        }
        outcome
    }

    /// Unblocks the calls whose requests now fit. Returns the wakers to call once the lock is released.
    #[inline]
    pub(crate) fn unblock_calls(&mut self) -> Vec<Waker> {
        self.backlog.settle(Instant::now)
    }

    /// Removes expired requests, but only to make room for calls that need the node, or to free an idle
    /// queue's memory. Removing them at other times would shrink the backlog, and so hide the fact that the
    /// node is too slow.
    pub(crate) fn expire_if_due(&mut self, now: Instant) {
        if self.backlog.is_at_rest(now) {
            let expired = self.backlog.work.expire_requests(now, self.backlog.budget.is_lagging());
            self.record_expired(&expired);
        } else if self.backlog.has_only_needed_waits() {
            self.expire(now);
        }
    }
}
