//! A backlog's timer, which starts, ends and logs lags, and triggers the removal of expired work.
//!
//! The timer runs in its own task, because the user may stop polling any call. The task exists only while
//! calls are blocked, the node is lagging, or a long backlog holds work that can expire.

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

/// A backlog is at rest once nothing has been added for this long. Expired work is kept until then, because
/// removing it would hide the fact that the node is too slow.
const REST_DELAY: Duration = Duration::from_secs(10);

/// Holds one timer for each runtime that uses the backlog, because any of those runtimes may stop running.
#[derive(Debug, Default)]
pub(super) struct Timers(Vec<Timer>);

#[derive(Debug)]
struct Timer {
    task: AbortOnDropHandle<()>,
    runtime: runtime::Id,
    due: Option<Instant>,
    waker: Option<Waker>,
}

/// The result of a check, which the timer acts on after releasing the lock.
#[derive(Default)]
pub(crate) struct Check {
    /// Whether the node is lagging, or `None` if that has not changed since the last report.
    pub(crate) lag_change: Option<bool>,
    pub(crate) woken: Vec<Waker>,
    /// The node's address and its total number of missed requests, if the backlog's owner knows them.
    pub(crate) address_and_missed: Option<(Arc<str>, u64)>,
    node: Option<NodeId>,
    next_at: Option<Instant>,
}

/// A type that owns a backlog and protects it with a lock.
pub(crate) trait Owner: Send + Sync + 'static {
    /// Locks the backlog, and calls [`Backlog::check_for_timer`] with the timer's waker.
    fn check(self: Arc<Self>, timer: &Waker) -> Check;
}

impl<W: Work> Backlog<W> {
    /// Starts a timer on the current runtime and another on the owner's `home` runtime, if needed. The first
    /// timer serves blocked calls, because the home runtime may not be running. The second tracks a lagging
    /// node, because the lag may outlast the caller's runtime.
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

    /// Runs [`check`](Self::check) on behalf of the current timer task, unless that timer has been stopped.
    pub(crate) fn check_for_timer(&mut self, waker: &Waker, now: Instant) -> Check {
        let Some(timer) = self.timers.of_this_task() else { return Check::default() };
        timer.waker = None;

        let check = self.check(now);
        if let Some(timer) = self.timers.of_this_task() {
            timer.due = check.next_at;
            timer.waker = Some(waker.clone());
        }
        check
    }

    /// Accounts for the elapsed time. If the node is lagging, unblocks the calls that do not need it.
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

        let was_lagging = mem::replace(&mut self.is_lag_reported, is_lagging);
        let lag_change = (was_lagging != is_lagging).then_some(is_lagging);
        woken.extend(self.admit_blocked_calls(now));
        Check { lag_change, woken, address_and_missed: None, node: self.node, next_at: self.next_check(now) }
    }

    /// Returns whether no call is blocked and no work has been added for [`REST_DELAY`].
    pub(crate) fn is_at_rest(&self, now: Instant) -> bool {
        self.blocked_calls.is_empty() && self.last_added_at.is_none_or(|added| now >= added + REST_DELAY)
    }

    /// Stops the timers if they have nothing left to do, and wakes any timer that would fire too late.
    pub(super) fn adjust_timer(&mut self, now: Instant) {
        let due = self.next_check(now);
        let is_eventful = self.is_eventful();
        match due {
            Some(due) => self.timers.wake_if_later(due, &mut self.woken),
            None if !is_eventful => self.timers.0.clear(),
            None => {}
        }
        self.needs_settling = is_eventful || due.is_some();
    }

    /// Returns whether the node is lagging or calls are blocked. In those states, the timer may have to act
    /// when the node makes progress.
    fn is_eventful(&self) -> bool {
        self.budget.is_lagging() || !self.blocked_calls.is_empty()
    }

    /// Returns when the timer must next check the backlog, assuming no further events.
    fn next_check(&self, now: Instant) -> Option<Instant> {
        let load = self.load();
        let is_lagging = self.budget.is_lagging();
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

    /// Adds a timer's waker to `woken` unless that timer is already set to fire by `due`.
    fn wake_if_later(&mut self, due: Instant, woken: &mut Vec<Waker>) {
        for timer in &mut self.0 {
            woken.extend(timer.waker.take_if(|_| timer.due.is_none_or(|set| due < set)));
        }
    }
}

/// Runs a timer task until the backlog aborts it or is dropped.
async fn run(owner: Weak<dyn Owner>, work: &'static str) {
    let mut alarm = Alarm::default();
    let mut missed_before = None;
    poll_fn(|cx| {
        while let Some(owner) = owner.upgrade() {
            let Check { lag_change, woken, address_and_missed, node, next_at } = owner.check(cx.waker());
            let (address, missed) = address_and_missed.unzip();
            let node = node.map(NodeId::get);
            let address = address.map(tracing::field::display);
            if lag_change == Some(true) {
                missed_before = missed;
                tracing::warn!(
                    node,
                    address,
                    work,
                    "node is not keeping up: calls will continue without this node when possible"
                );
            } else if lag_change == Some(false) && missed.is_none() {
                // Do not claim that the node has recovered. Backlogs that do not count missed requests also
                // become empty when their work is dropped, so the node may still be hung.
                tracing::info!(node, work, "calls are waiting for the node again");
            } else if lag_change == Some(false) {
                let missed = missed.zip(missed_before.take()).map(|(now, before)| now - before);
                tracing::info!(node, address, work, missed, "node has caught up, but missed some requests");
            }

            wake_all(&woken);
            ready!(alarm.poll_at(next_at, cx));
        }
        Poll::Ready(())
    })
    .await;
}

/// A backlog with its own lock. The request backlog, by contrast, shares its queue's lock.
pub(crate) struct SharedBacklog<W: Work>(Arc<Mutex<Backlog<W>>>);

impl<W: Work + Default> Default for SharedBacklog<W> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<W: Work<Key: Send> + Send + 'static> SharedBacklog<W> {
    /// Calls `change` with the backlog and the current time, and then wakes the affected calls and timers.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Backlog<W>, Instant) -> T) -> T {
        let (mut backlog, now) = Self::lock_and_expire(&self.0);
        let output = change(&mut backlog, now);
        self.settle_and_unlock(backlog, now);
        output
    }

    fn lock_and_expire(backlog: &Mutex<Backlog<W>>) -> (MutexGuard<'_, Backlog<W>>, Instant) {
        let mut backlog = backlog.lock();
        let now = Instant::now();
        backlog.work.expire(now);
        (backlog, now)
    }

    fn settle_and_unlock(&self, mut backlog: MutexGuard<'_, Backlog<W>>, now: Instant) {
        let woken = backlog.settle(|| now);
        // A shared backlog's lag is not part of the node's state, and the next change can end it, so no timer
        // is needed on the home runtime.
        backlog.start_timer(&self.0, None, now);
        drop(backlog);
        wake_all(&woken);
    }

    /// Locks the backlog for an operation that does not change the load.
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
