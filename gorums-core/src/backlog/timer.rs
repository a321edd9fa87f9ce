//! The one timer of a backlog. It begins and ends lags, reports them, and has expired work removed.
//!
//! It is a task, because no call can be relied on: the user may stop polling any of them. The task exists only while calls are
//! blocked, the node lags, or a long backlog can expire.

use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::task;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::budget::{MIN_CHECK_DELAY, check_delay};
use super::{Backlog, Work, wake_all};
use crate::id::NodeId;
use crate::util::alarm::Alarm;
use crate::util::sync::{Mutex, MutexGuard};

/// A backlog is at rest once nothing was added for this long. Until then, expired work stays, because removing it would hide that
/// the node is too slow.
const REST_DELAY: Duration = Duration::from_secs(10);

/// One timer for each runtime that uses a backlog, because any of them may stop running.
#[derive(Debug, Default)]
pub(super) struct Timers(Vec<Timer>);

#[derive(Debug)]
struct Timer {
    task: AbortOnDropHandle<()>,
    runtime: runtime::Id,
    due: Option<Instant>,
    waker: Option<Waker>,
}

/// What the timer has to do after a check, with no lock held.
#[derive(Default)]
pub(crate) struct Check {
    /// Whether the node lags, if that has changed since the last report.
    pub(crate) lag_change: Option<bool>,
    pub(crate) woken: Vec<Waker>,
    /// The node's address, and how many requests it has ever missed, if the owner of the backlog knows them.
    pub(crate) address_and_missed: Option<(Arc<str>, u64)>,
    node: Option<NodeId>,
    next_at: Option<Instant>,
}

/// Keeps a backlog behind a lock.
pub(crate) trait Owner: Send + Sync + 'static {
    /// Locks the backlog, and calls [`Backlog::check_for_timer`] with the timer's waker.
    fn check(self: Arc<Self>, timer: &Waker) -> Check;
}

impl<W: Work> Backlog<W> {
    /// Starts the timers that the backlog needs: one on the current runtime, and one on its owner's `home`. Blocked calls need the
    /// first, because the home runtime may not be running. A lag needs the second, because it may outlast the caller's runtime.
    pub(crate) fn start_timer(&mut self, owner: &Arc<impl Owner>, home: Option<&Handle>, now: Instant) {
        if self.needs_settling || self.work.load().is_backlog_long() {
            for runtime in Handle::try_current().iter().chain(home) {
                self.start_timer_on(runtime, owner, now);
            }
        }
    }

    fn start_timer_on<O: Owner>(&mut self, runtime: &Handle, owner: &Arc<O>, now: Instant) {
        if !self.timers.runs_on(runtime) && (self.is_eventful() || self.next_check(now).is_some()) {
            self.timers.start(runtime, Arc::<O>::downgrade(owner), W::NAME);
            self.needs_settling = true;
        }
    }

    /// Runs [`check`](Self::check) for the timer's task, unless that was stopped.
    pub(crate) fn check_for_timer(&mut self, waker: &Waker, now: Instant) -> Check {
        let Some(timer) = self.timers.of_this_task() else { return Check::default() };
        timer.waker = None;
        let check = self.check(now);
        if let Some(timer) = self.timers.of_this_task() {
            (timer.due, timer.waker) = (check.next_at, Some(waker.clone()));
        }
        check
    }

    /// Accounts for the time that has passed. If the node lags, sends away the calls that do not need it.
    pub(crate) fn check(&mut self, now: Instant) -> Check {
        let mut woken = self.admit_blocked_calls(now);
        self.budget.try_begin_lag(now);
        let is_lagging = self.budget.is_lagging();
        if is_lagging {
            self.release_optional_waits();
            if !self.has_patience() {
                self.work.release_stalled_calls(&mut woken);
            }
        }
        let lag_change =
            (mem::replace(&mut self.is_lag_reported, is_lagging) != is_lagging).then_some(is_lagging);
        woken.extend(self.admit_blocked_calls(now));
        Check { lag_change, woken, address_and_missed: None, node: self.node, next_at: self.next_check(now) }
    }

    /// Whether no call waits, and no work has been added for a while.
    pub(crate) fn is_at_rest(&self, now: Instant) -> bool {
        self.blocked_calls.is_empty() && self.last_added_at.is_none_or(|added| now >= added + REST_DELAY)
    }

    /// Stops the timer if it has nothing left to do, and wakes it if it is set too late.
    pub(super) fn adjust_timer(&mut self, now: Instant) {
        let (due, is_eventful) = (self.next_check(now), self.is_eventful());
        match due {
            Some(due) => self.timers.wake_if_later(due, &mut self.woken),
            None if !is_eventful => self.timers.0.clear(),
            None => {}
        }
        self.needs_settling = is_eventful || due.is_some();
    }

    /// Whether the node's next step may give the timer something to do.
    fn is_eventful(&self) -> bool {
        self.budget.is_lagging() || !self.blocked_calls.is_empty()
    }

    /// When the timer has to check the backlog, if nothing else happens.
    fn next_check(&self, now: Instant) -> Option<Instant> {
        let (load, is_lagging) = (self.load(), self.budget.is_lagging());
        let must_release = is_lagging && load.has_blocked_calls && !self.is_paid_by_patience(load);
        if must_release || is_lagging != self.is_lag_reported {
            return Some(now);
        }
        let patience = self.patience.as_ref().filter(|_| load.has_blocked_calls && self.has_patience());
        let expiry_delay = if self.blocked_calls.is_empty() {
            load.is_backlog_long().then_some(REST_DELAY)
        } else {
            self.has_only_needed_waits().then_some(MIN_CHECK_DELAY)
        };
        let expiry = self.work.next_expiry().zip(expiry_delay).map(|(expiry, delay)| expiry.max(now + delay));
        let patience = patience.map(|patience| now + check_delay(patience.time_left()));
        [self.budget.next_check(now), patience, expiry].into_iter().flatten().min()
    }
}

impl Timers {
    fn runs_on(&self, runtime: &Handle) -> bool {
        self.0.iter().any(|timer| timer.runtime == runtime.id() && !timer.task.is_finished())
    }

    fn start(&mut self, runtime: &Handle, owner: Weak<dyn Owner>, work: &'static str) {
        let task = AbortOnDropHandle::new(crate::util::task::spawn_on(runtime, Box::pin(run(owner, work))));
        self.0.retain(|timer| !timer.task.is_finished());
        self.0.push(Timer { task, runtime: runtime.id(), due: None, waker: None });
    }

    fn of_this_task(&mut self) -> Option<&mut Timer> {
        self.0.iter_mut().find(|timer| Some(timer.task.as_ref().id()) == task::try_id())
    }

    /// Adds the wakers of the timers that are not set for `due` or earlier to `woken`.
    fn wake_if_later(&mut self, due: Instant, woken: &mut Vec<Waker>) {
        for timer in &mut self.0 {
            woken.extend(timer.waker.take_if(|_| timer.due.is_none_or(|set| due < set)));
        }
    }
}

/// The task of a timer. Its backlog aborts it.
async fn run(owner: Weak<dyn Owner>, work: &'static str) {
    let (mut alarm, mut missed_before) = (Alarm::default(), None);
    poll_fn(|cx| {
        while let Some(owner) = owner.upgrade() {
            let Check { lag_change, woken, address_and_missed, node, next_at } = owner.check(cx.waker());
            let (address, missed) = address_and_missed.unzip();
            let (node, address) = (node.map(NodeId::get), address.map(tracing::field::display));
            if lag_change == Some(true) {
                missed_before = missed;
                tracing::warn!(
                    node,
                    address,
                    work,
                    "node does not keep up: calls that do not need it no longer wait for it"
                );
            } else if lag_change == Some(false) && missed.is_none() {
                // Such a backlog also empties when its work is dropped, so the node may still hang.
                tracing::info!(node, work, "calls wait for the node again");
            } else if lag_change == Some(false) {
                let missed = missed.zip(missed_before.take()).map(|(now, before)| now - before);
                tracing::info!(node, address, work, missed, "node keeps up again, but has missed requests");
            }
            wake_all(&woken);
            ready!(alarm.poll_at(next_at, cx));
        }
        Poll::Ready(())
    })
    .await;
}

/// A backlog with a lock of its own. That of requests shares the lock of its queue instead.
pub(crate) struct SharedBacklog<W: Work>(Arc<Mutex<Backlog<W>>>);

impl<W: Work + Default> Default for SharedBacklog<W> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<W: Work<Key: Send> + Send + 'static> SharedBacklog<W> {
    /// Runs `change`, which gets the current time, and then wakes the calls and the timer that it affects.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Backlog<W>, Instant) -> T) -> T {
        let (mut backlog, now) = Self::lock_and_expire(&self.0);
        let output = change(&mut backlog, now);
        self.settle_and_unlock(backlog, now);
        output
    }

    fn lock_and_expire(backlog: &Mutex<Backlog<W>>) -> (MutexGuard<'_, Backlog<W>>, Instant) {
        let (mut backlog, now) = (backlog.lock(), Instant::now());
        backlog.work.expire(now);
        (backlog, now)
    }

    fn settle_and_unlock(&self, mut backlog: MutexGuard<'_, Backlog<W>>, now: Instant) {
        let woken = backlog.settle(|| now);
        // This lag is not part of the node's state, and the next change ends it. So it needs no timer that outlasts its callers.
        backlog.start_timer(&self.0, None, now);
        drop(backlog);
        wake_all(&woken);
    }

    /// Gives access for anything that does not change the load.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Backlog<W>> {
        self.0.lock()
    }
}

impl<W: Work<Key: Send> + Send + 'static> Owner for Mutex<Backlog<W>> {
    fn check(self: Arc<Self>, timer: &Waker) -> Check {
        let (mut backlog, now) = SharedBacklog::lock_and_expire(&self);
        backlog.check_for_timer(timer, now)
    }
}
