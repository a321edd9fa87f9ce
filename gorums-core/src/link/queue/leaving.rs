//! Requests that are left behind because their calls have succeeded without them. The queue holds them while it has
//! room. When it is full, their calls wait for room, unless the node lags.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;

use super::{Admission, Awaits, Holder, Queue};
use crate::id::MessageId;

/// While it is uncertain whether a node that lagged keeps up for good, its queue holds only this fraction of the limit.
/// Otherwise, a node that is always too slow would be sent a full queue again and again.
const ON_PROBATION: usize = 16;
/// With fewer entries of calls that no longer wait, it is not worth removing them.
const FEW: usize = 64;

/// What happens to a waiting request whose call has succeeded without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leave {
    /// It was sent, or will be: the queue holds it.
    Goes,
    /// The queue has no room for it yet, so its call still holds it.
    Waits,
    /// The node misses it, because the node lags or is gone.
    Missed,
}

/// A request that waits, and whose call has succeeded without it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Left {
    pub(crate) id: MessageId,
    /// Its place in the queue, or 0 if that is not known.
    pub(crate) place: u64,
    /// What is still expected of it.
    pub(crate) awaits: Awaits,
    /// The call waits for this node for as long as it takes.
    pub(crate) needed: bool,
    /// It was sent before, on a connection that broke, and may have taken effect.
    pub(crate) sent_before: bool,
}

/// A call that waits until the queue has room for a request that it leaves behind.
#[derive(Debug)]
pub(super) struct Leaver {
    id: MessageId,
    place: u64,
    needed: bool,
    /// Gone when the call is.
    waker: Weak<AtomicWaker>,
}

impl Queue {
    /// Leaves behind a request whose call has succeeded without it. If the queue has no room, `waker` is woken when it
    /// has, or when the node lags.
    #[inline]
    pub(crate) fn leave(
        &mut self,
        left: Left,
        waker: Option<&Arc<AtomicWaker>>,
        now: impl Fn() -> Instant,
    ) -> Leave {
        let Left { id, place, awaits, needed, .. } = left;
        let (limit, is_first) = (self.limit, self.leavers.is_empty());
        let lags = !needed && self.lag.lags();
        let is_down = !needed && !matches!(self.admission, Admission::Open);
        let Some(index) = self.requests.find(id, place) else {
            return if self.is_lost(id, place) { Leave::Missed } else { Leave::Goes };
        };
        let request = self.requests.request(index);
        if request.holder == Holder::Queue {
            return Leave::Goes;
        }
        request.awaits = awaits;
        let (weight, deadline) = (request.weight(), request.deadline);
        if !lags && is_first && self.requests.can_hold(weight, limit) {
            self.requests.hold(index);
            self.lag.grew(self.requests.held(), limit, &now);
            return Leave::Goes;
        }
        let is_late = || !needed && deadline.is_some_and(|deadline| now() >= deadline);
        if lags || is_down || is_late() {
            self.requests.withdraw_at(index);
            self.counts.failed += 1;
            return Leave::Missed;
        }
        if let Some(waker) = waker
            && self.requests.request(index).holder == Holder::Call
        {
            self.requests.request(index).holder = Holder::Leaving;
            self.leavers.push_back(Leaver { id, place, needed, waker: Arc::downgrade(waker) });
            if !needed {
                self.lag.is_full(limit, now());
            }
        }
        Leave::Waits
    }

    /// Takes over requests whose calls wait for room, in order, as far as there is room. Returns the wakers of these
    /// calls.
    #[inline]
    pub(crate) fn admit(&mut self) -> Vec<Arc<AtomicWaker>> {
        if self.leavers.is_empty() { Vec::new() } else { self.admit_leavers() }
    }

    #[cold]
    fn admit_leavers(&mut self) -> Vec<Arc<AtomicWaker>> {
        let (limit, mut admitted) = (self.limit, Vec::new());
        while let Some(&Leaver { id, place, .. }) = self.leavers.front() {
            if let Some(index) = self.requests.find(id, place) {
                let weight = self.requests.request(index).weight();
                if !self.requests.can_hold(weight, limit) {
                    break;
                }
                self.requests.hold(index);
            }
            admitted.extend(self.leavers.pop_front().and_then(|leaver| leaver.waker.upgrade()));
        }
        admitted
    }

    /// A call no longer waits. The entries of such calls are removed when they are many.
    pub(super) fn forget_leaver(&mut self) {
        self.gone_leavers += 1;
        if self.gone_leavers > FEW && 2 * self.gone_leavers > self.leavers.len() {
            self.leavers.retain(|leaver| leaver.waker.strong_count() > 0);
            self.gone_leavers = 0;
        }
    }

    /// Whether calls wait for room that do not need the node.
    fn others_wait(&self) -> bool {
        self.leavers.iter().any(|leaver| !leaver.needed && leaver.waker.strong_count() > 0)
    }

    /// Called when a call has waited for room. Requests whose deadlines have passed make room, unless calls wait that do not
    /// need the node: for them, only what the node takes counts. Returns whom to wake.
    pub(crate) fn make_room(&mut self, now: Instant) -> Vec<Arc<AtomicWaker>> {
        if self.others_wait() {
            return Vec::new();
        }
        self.expire(now);
        self.admit()
    }

    /// To be called before [`judge`](Self::judge), with the round trip to the node.
    pub(crate) fn excuse(&mut self, round_trip: Duration, now: Instant) {
        self.lag.excuse(round_trip, now);
    }

    /// Called when a call has waited for room. If the node lags from now on, returns the wakers of all waiting calls,
    /// so that those that do not need the node can continue.
    pub(crate) fn judge(&mut self, now: Instant) -> Option<Vec<Arc<AtomicWaker>>> {
        if self.lag.lags() {
            return None;
        }
        if self.others_wait() {
            // A node that has made room for some of them is measured anew for the others.
            self.lag.is_full(self.limit, now);
        }
        if !self.lag.judge(self.limit, now) {
            return None;
        }
        self.sent_before_lag = self.counts.sent;
        self.lags_so_far += 1;
        self.lag.owes(self.requests.held());
        Some(self.leavers.iter().filter_map(|leaver| leaver.waker.upgrade()).collect())
    }

    /// Whether a node that lagged keeps up again from now on: it takes requests, and has taken all that the queue
    /// held when it began to lag. One-way messages may have filled the queue again since.
    pub(crate) fn catches_up(&mut self, now: Instant) -> bool {
        let takes = self.counts.sent > self.sent_before_lag || self.requests.is_empty();
        let has_caught_up = self.requests.held() == 0 || self.lag.has_taken_backlog();
        let catches_up = self.lag.lags() && takes && has_caught_up && self.lag.is_over(now);
        if catches_up {
            self.lag.end();
            self.limit = (self.usual_limit / ON_PROBATION).max(self.requests.held());
        }
        catches_up
    }

    /// Some time has passed since the node has caught up from lagging for the `lag`th time.
    pub(crate) fn trust_after(&mut self, lag: u32) {
        if lag == self.lags_so_far {
            self.limit = self.usual_limit;
        }
    }

    /// How often the node has lagged.
    pub(crate) fn lags_so_far(&self) -> u32 {
        self.lags_so_far
    }

    pub(crate) fn lags(&self) -> bool {
        self.lag.lags()
    }
}

/// Wakes the calls that the queue has [admitted](Queue::admit). To be called with no lock held.
pub(crate) fn wake_all(wakers: &[Arc<AtomicWaker>]) {
    for waker in wakers {
        waker.wake();
    }
}
