//! Tracks the work that successful calls leave queued for a slow node, and decides when to leave that node
//! behind (G2).
//!
//! There are three kinds of [`Work`]: queued requests, uploads, and `each` functions. A node has one
//! [`Backlog`] for each kind. A successful call *detaches* its unfinished work, which then continues in the
//! background. If the backlog is full, the call is *blocked*: it waits in line until there is room, or until
//! the node has used up its [budget] and *lags*.
//!
//! Blocked calls do not poll. They are woken when their work is accepted or dropped, and the backlog's
//! [timer] handles all timeouts.
//!
//! # Skipping a lagging node
//!
//! Cancellable calls skip a lagging node, which is cheaper than queueing and withdrawing a request. But a
//! node that gets no requests cannot show that it has recovered, so one expired request stays in the node's
//! queue as a *probe*. Once the stream has room for the probe, the node has resumed reading.
//!
//! Skipping is safe only while the other nodes can form a quorum. If one of three nodes lags and another is
//! frozen, skipping would fail every majority call. Calls therefore skip a node only if enough other nodes
//! have just answered and have had no recent errors. One risk remains: if a healthy node freezes just after a
//! call has skipped the lagging node, that call may fail.

pub(crate) mod budget;
pub(crate) mod functions;
pub(crate) mod timer;

use std::mem;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use self::budget::{Event, Load, Patience, WaitBudget};
use self::timer::Timers;
use crate::error::Advice;
use crate::id::NodeId;
use crate::util::ordered::{OrderedMap, SortKey};

/// The cause of a node's error when a call continued without the node because it was too slow.
///
/// The error's kind is [`Lagging`](crate::NodeErrorKind::Lagging), or
/// [`DeadlineExceeded`](crate::NodeErrorKind::DeadlineExceeded) for a running upload. Use
/// [`find_source`](crate::NodeError::find_source) to distinguish the latter from a timeout.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the call continued without this slow node after {waited:?}{}",
    Advice::ChangeCode("see `queue_limit`, and `patience` for uploads").after(": ")
)]
#[non_exhaustive]
pub struct LeftBehind {
    /// How long the call waited for the node. For a running upload, this is the time since its quorum last
    /// received a chunk.
    pub waited: Duration,
}

/// One kind of unfinished work for one node. Implementations keep running totals, so that no method has to
/// scan all of the work.
pub(crate) trait Work {
    /// Identifies one call's work. Blocked calls are admitted in key order.
    type Key: SortKey;
    /// The name of this kind of work in log messages.
    const NAME: &'static str;

    /// Returns the size of the backlog. In the result, `has_blocked_calls` is set only if calls that are
    /// still *running* are stalled, which can happen to uploads.
    fn load(&self) -> Load;

    /// Detaches the work from its call. Returns `false` if there is no room, and `true` if the work was
    /// detached or no longer exists.
    fn try_detach(&mut self, key: Self::Key) -> bool;

    /// Returns the number of queued requests, or zero for other kinds of work.
    fn request_count(&self) -> usize {
        0
    }

    /// Returns the earliest time at which any work may expire.
    fn next_expiry(&self) -> Option<Instant> {
        None
    }

    /// Removes expired work. Only a [shared](timer::SharedBacklog) backlog calls this.
    fn expire(&mut self, _now: Instant) {}

    /// Unblocks running calls that are stalled, and adds their wakers to `woken`.
    fn release_stalled_calls(&mut self, _woken: &mut Vec<Waker>) {}
}

/// Whether a call waits if the backlog is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waits {
    /// The call needs the node.
    Always,
    /// The call already has its quorum, so the wait is charged to the node's budget.
    UnlessLagging,
    Never,
}

/// What happens to a call's unfinished work when the call is ready to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detach {
    /// The work continues in the background.
    Accepted,
    /// The backlog is full. The call is woken when it should try again.
    Blocked,
    /// The work is dropped, because the node is lagging or gone.
    Dropped,
}

/// Holds one kind of work for one node, along with the calls that are waiting for room and the node's budget.
///
/// The owner keeps the backlog behind a lock, and calls [`settle`](Self::settle) after each change.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Backlog<W: Work> {
    pub(crate) work: W,
    /// Whether `settle` may have anything to do. This flag keeps `settle` cheap for a healthy node.
    needs_settling: bool,
    pub(crate) budget: WaitBudget,
    /// The extra time that running uploads may wait for the node. Set only for upload backlogs, and only if
    /// the `short_pauses` setting is off.
    pub(crate) patience: Option<Patience>,
    blocked_calls: OrderedMap<W::Key, (Waits, Waker)>,
    /// How many of the blocked calls do not need the node.
    optional_waits: usize,
    /// The tasks to wake once the lock is released.
    woken: Vec<Waker>,
    last_added_at: Option<Instant>,
    timers: Timers,
    is_lag_reported: bool,
    node: Option<NodeId>,
}

impl<W: Work> Backlog<W> {
    /// Sets the node id to use in log messages, and updates the round-trip time.
    pub(crate) fn set_node(&mut self, node: NodeId, round_trip: Duration) {
        self.node = Some(node);
        self.budget.set_round_trip(round_trip);
    }

    /// Lets work outlive its call, provided that there is room and no other call is blocked. Records `event`
    /// unless the work is dropped.
    pub(crate) fn detach(
        &mut self,
        key: W::Key,
        waits: Waits,
        caller: &Waker,
        event: Event,
        now: Instant,
    ) -> Detach {
        let is_left_behind =
            waits != Waits::Always && self.budget.is_lagging() && !self.budget.try_end_lag(now);

        if (!is_left_behind || self.has_patience())
            && self.blocked_calls.is_empty()
            && self.work.try_detach(key)
        {
            let load = self.load();
            // If the queue exceeds `max_requests`, charge the node's budget as if this call were blocked,
            // even though the call does not wait.
            if self.work.request_count() > self.budget.max_requests()
                && waits == Waits::UnlessLagging
                && load.is_backlog_long()
            {
                self.record_blocked_call(event, Load { has_blocked_calls: true, ..load }, now);
            } else {
                self.update_with_load(event, load, now);
            }
            return Detach::Accepted;
        }

        if is_left_behind || waits == Waits::Never {
            self.stop_waiting(key);
            return Detach::Dropped;
        }

        if self.blocked_calls.insert(key, (waits, caller.clone())).is_none() {
            self.optional_waits += usize::from(waits == Waits::UnlessLagging);
        }
        self.record_blocked_call(event, self.load(), now);
        Detach::Blocked
    }

    /// Records that the node is stalling a running call. Returns whether the call should continue without the
    /// node.
    pub(crate) fn record_stall(&mut self, now: Instant) -> bool {
        self.record_blocked_call(Event::Other, self.load(), now);
        self.budget.is_lagging() && !self.has_patience()
    }

    #[cold]
    fn record_blocked_call(&mut self, event: Event, load: Load, now: Instant) {
        self.update_with_load(event, load, now);
        self.budget.try_begin_lag(now);
        self.needs_settling = true;
    }

    /// Unblocks and wakes a call that no longer needs to wait for room.
    pub(crate) fn stop_waiting(&mut self, key: W::Key) {
        if let Some((waits, caller)) = self.blocked_calls.remove(&key) {
            self.optional_waits -= usize::from(waits == Waits::UnlessLagging);
            self.woken.push(caller);
        }
    }

    /// Unblocks and wakes the calls that do not need the node, so that they try again.
    pub(crate) fn release_optional_waits(&mut self) {
        if mem::take(&mut self.optional_waits) > 0 {
            self.blocked_calls.retain(|_, (waits, caller)| {
                let needs_node = *waits == Waits::Always;
                if !needs_node {
                    self.woken.push(caller.clone());
                }
                needs_node
            });
        }
    }

    /// Adds a waker to the list that [`settle`](Self::settle) returns.
    pub(crate) fn wake_later(&mut self, task: Option<Waker>) {
        self.needs_settling |= task.is_some();
        self.woken.extend(task);
    }

    /// Updates the budget with an event and the resulting load.
    pub(crate) fn update(&mut self, event: Event, now: Instant) {
        self.update_with_load(event, self.load(), now);
    }

    fn update_with_load(&mut self, event: Event, load: Load, now: Instant) {
        if let Some(patience) = &mut self.patience {
            patience.update(load, now, &self.budget);
        }
        if matches!(event, Event::Added { .. }) {
            self.last_added_at = Some(now);
        }

        let is_paid_by_patience = self.is_paid_by_patience(load);
        self.budget.update(event, Load { is_paid_by_patience, ..load }, now);
        if self.budget.is_lagging() {
            self.budget.try_end_lag(now);
        }
    }

    /// Admits the blocked calls that now fit, in order. Returns the tasks to [wake](wake_all) once the lock
    /// is released.
    pub(crate) fn settle(&mut self, now: impl FnOnce() -> Instant) -> Vec<Waker> {
        if !self.needs_settling {
            return Vec::new();
        }
        self.admit_blocked_calls(now())
    }

    #[cold]
    fn admit_blocked_calls(&mut self, now: Instant) -> Vec<Waker> {
        while let Some(key) = self.blocked_calls.first_key()
            && self.work.try_detach(key)
        {
            self.stop_waiting(key);
        }

        self.update(Event::Other, now);
        self.adjust_timer(now);
        mem::take(&mut self.woken)
    }

    pub(crate) fn load(&self) -> Load {
        let load = self.work.load();
        Load { has_blocked_calls: load.has_blocked_calls || self.optional_waits > 0, ..load }
    }

    /// Returns whether there are blocked calls and all of them need the node.
    pub(crate) fn has_only_needed_waits(&self) -> bool {
        !self.blocked_calls.is_empty() && self.optional_waits == 0
    }

    fn has_patience(&self) -> bool {
        self.patience.as_ref().is_some_and(|patience| !patience.time_left().is_zero())
    }

    /// Returns whether only running uploads are waiting for the node, and their patience has not run out.
    fn is_paid_by_patience(&self, load: Load) -> bool {
        load.has_blocked_calls && self.optional_waits == 0 && self.has_patience()
    }
}

impl<W: Work + Default> Default for Backlog<W> {
    fn default() -> Self {
        Self {
            work: W::default(),
            needs_settling: false,
            budget: WaitBudget::default(),
            patience: None,
            blocked_calls: OrderedMap::default(),
            optional_waits: 0,
            woken: Vec::new(),
            last_added_at: None,
            timers: Timers::default(),
            is_lag_reported: false,
            node: None,
        }
    }
}

/// Wakes the tasks returned by [`Backlog::settle`]. The caller must not hold a lock.
pub(crate) fn wake_all(tasks: &[Waker]) {
    tasks.iter().for_each(Waker::wake_by_ref);
}
