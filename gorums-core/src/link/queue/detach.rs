//! Takes over the queued requests of calls that have succeeded without the node.
//!
//! The queue holds such requests up to its limit. When it is full, their calls are blocked, for as long as the
//! [budget](crate::backlog::budget) of the node lasts.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

use super::{AcceptState, Awaits, Holder, Queue};
use crate::backlog::budget::{Detach, Event, Load};
use crate::id::MessageId;
use crate::link::ids::Place;

/// The entries of dropped calls are removed from the list of blocked calls once there are more than this.
const ABANDONED_WAITS_BEFORE_PRUNING: usize = 64;
/// The backlog of a node that has just lagged is full at this many requests. If the node is still too slow, keeping and expiring
/// each of them is wasted work, which would cost the callers about 5 % of their pace with a full backlog of small requests.
const MAX_REQUESTS_ON_PROBATION: usize = 16_384;

/// A request that is still queued when its call wants to return.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnsentRequest {
    pub(crate) id: MessageId,
    pub(crate) place: Option<Place>,
    /// What the caller still expects of the request after it is detached.
    pub(crate) awaits: Awaits,
    /// The call needs this node, so it waits for room even if the node lags.
    pub(crate) call_needs_node: bool,
    /// When the call started.
    pub(crate) started: Instant,
}

/// A call that waits until the queue has room for its request.
#[derive(Debug)]
pub(super) struct BlockedCall {
    id: MessageId,
    place: Option<Place>,
    call_needs_node: bool,
    /// Wakes the call. It cannot be upgraded once the call has been dropped.
    waker: Weak<AtomicWaker>,
}

impl Queue {
    /// Lets a queued request outlive its call if it fits within the queue's limit, no earlier call is blocked, and the
    /// node does not lag (unless the call needs it). Otherwise, the request is dropped, or the call is blocked until
    /// `waker` is woken. Most requests fit, so calls first try without a waker.
    pub(crate) fn detach(
        &mut self,
        unsent: UnsentRequest,
        waker: Option<&Arc<AtomicWaker>>,
        now: Instant,
    ) -> Detach {
        let UnsentRequest { id, place, awaits, call_needs_node: is_needed, started } = unsent;
        let Some(index) = self.requests.find(id, place) else {
            return if self.take_unreported_failure(id, place) { Detach::Dropped } else { Detach::Accepted };
        };
        let request = self.requests.request_mut(index);
        if request.holder == Holder::Queue {
            return Detach::Accepted;
        }
        request.awaits = awaits;
        let (work, is_new, is_late) =
            (request.memory_size(), request.holder == Holder::Call, request.is_past_deadline(now));
        let is_lagging = !is_needed && self.budget.is_lagging();
        let is_down = !matches!(self.accept_state, AcceptState::Open);
        let outcome =
            if !is_lagging && self.blocked_calls.is_empty() && self.has_room_to_detach(index, is_needed) {
                self.requests.detach_at(index);
                Detach::Accepted
            } else if is_lagging || !is_needed && (is_down || is_late) {
                self.withdraw(id, place);
                return Detach::Dropped;
            } else {
                let Some(waker) = waker else { return Detach::Blocked };
                if is_new {
                    self.requests.request_mut(index).holder = Holder::BlockedCall;
                    self.blocked_calls.push_back(BlockedCall {
                        id,
                        place,
                        call_needs_node: is_needed,
                        waker: Arc::downgrade(waker),
                    });
                    self.blocked_calls_not_needing_node += usize::from(!is_needed);
                }
                Detach::Blocked
            };
        if is_new {
            self.budget.update(Event::Added { work, started }, self.backlog_load(), now);
        }
        outcome
    }

    /// Whether the backlog has room for the queued request at `index`.
    fn has_room_to_detach(&mut self, index: usize, call_needs_node: bool) -> bool {
        let size = self.requests.request_mut(index).memory_size();
        // The budget is spent only on a long backlog, so a short one must not block calls.
        let is_full_on_probation = index >= MAX_REQUESTS_ON_PROBATION
            && self.budget.is_on_probation()
            && Load { has_blocked_calls: false, ..self.backlog_load() }.is_backlog_long();
        self.requests.has_room_to_detach(size, self.max_detached_bytes)
            && (call_needs_node || !is_full_on_probation)
    }

    /// Detaches the requests of blocked calls, oldest first, while they fit within the queue's limit. Returns the
    /// wakers of these calls.
    #[inline]
    pub(crate) fn unblock_calls(&mut self) -> Vec<Arc<AtomicWaker>> {
        if self.blocked_calls.is_empty() { Vec::new() } else { self.detach_blocked_requests() }
    }

    #[cold]
    fn detach_blocked_requests(&mut self) -> Vec<Arc<AtomicWaker>> {
        let mut admitted = Vec::new();
        while let Some(&BlockedCall { id, place, call_needs_node: is_needed, .. }) =
            self.blocked_calls.front()
        {
            if let Some(index) = self.requests.find(id, place) {
                if !self.has_room_to_detach(index, is_needed) {
                    break;
                }
                self.requests.detach_at(index);
            }
            self.blocked_calls_not_needing_node -= usize::from(!is_needed);
            admitted.extend(self.blocked_calls.pop_front().and_then(|call| call.waker.upgrade()));
        }
        debug_assert!(self.blocked_calls_not_needing_node <= self.blocked_calls.len());
        self.budget.set_load(self.backlog_load());
        admitted
    }

    /// Notes that a blocked call has withdrawn its request. Such entries are removed in bulk.
    pub(super) fn record_abandoned_wait(&mut self) {
        self.abandoned_blocked_calls += 1;
        if self.abandoned_blocked_calls > ABANDONED_WAITS_BEFORE_PRUNING
            && 2 * self.abandoned_blocked_calls > self.blocked_calls.len()
        {
            self.blocked_calls.retain(|call| call.waker.strong_count() > 0);
            self.blocked_calls_not_needing_node =
                self.blocked_calls.iter().filter(|call| !call.call_needs_node).count();
            self.abandoned_blocked_calls = 0;
        }
    }

    #[inline]
    pub(super) fn backlog_load(&self) -> Load {
        Load {
            backlog: self.requests.detached_bytes(),
            backlog_limit: self.max_detached_bytes,
            has_blocked_calls: self.blocked_calls_not_needing_node > 0,
        }
    }

    pub(crate) fn set_round_trip(&mut self, round_trip: Duration) {
        self.budget.set_round_trip(round_trip);
    }

    /// Removes expired requests, and returns the wakers of the blocked calls whose requests then fit. Does nothing
    /// while a call that has its quorum is blocked, because the freed space would hide that the node is too slow.
    pub(crate) fn expire_to_unblock_calls(&mut self, now: Instant) -> Vec<Arc<AtomicWaker>> {
        if self.blocked_calls_not_needing_node > 0
            && self.blocked_calls.iter().any(|call| !call.call_needs_node && call.waker.strong_count() > 0)
        {
            return Vec::new();
        }
        self.expire(now);
        self.unblock_calls()
    }

    /// The earliest time at which a queued request may expire, and so make room.
    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.requests.earliest_deadline
    }

    /// Marks the node as lagging if its wait budget is used up. In that case, returns the wakers of all blocked calls.
    pub(crate) fn try_begin_lag(&mut self, now: Instant) -> Option<Vec<Arc<AtomicWaker>>> {
        self.budget.update(Event::Other, self.backlog_load(), now);
        let wakers = || self.blocked_calls.iter().filter_map(|call| call.waker.upgrade()).collect();
        self.budget.try_begin_lag(now).then(wakers)
    }

    /// Ends the lag if the node has caught up. Returns whether it has just ended.
    pub(crate) fn try_end_lag(&mut self, now: Instant) -> bool {
        self.budget.update(Event::Other, self.backlog_load(), now);
        self.budget.try_end_lag(now)
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.budget.is_lagging()
    }
}

/// Wakes the calls that the queue has [admitted](Queue::unblock_calls). Call it with no lock held.
pub(crate) fn wake_all(wakers: &[Arc<AtomicWaker>]) {
    for waker in wakers {
        waker.wake();
    }
}
