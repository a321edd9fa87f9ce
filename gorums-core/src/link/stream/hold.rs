//! Lets a driver wait for more replies, without being stuck behind the handlers that it waits for.
//!
//! A task that yields goes to the back of Tokio's run queue, and no wake-up moves it forward. A task that sleeps, however, runs
//! right after the task that wakes it. So the driver sleeps, and a *marker* task waits at the back of the queue in its place.
//! The marker wakes the driver. So does any handler of the stream that has run past the end of the hold.

use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Poll, Waker};

use tokio::time::Instant;

use crate::sync::Mutex;

/// The wait of one stream's driver for more replies.
#[derive(Default)]
pub(crate) struct Hold {
    /// Whether `state` has a driver. Handlers read this copy without the lock.
    is_active: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The sleeping driver, and when its replies are overdue.
    driver: Option<(Waker, Instant)>,
    is_marker_queued: bool,
}

impl Hold {
    /// Wakes `driver` after the tasks that are ready to run, or sooner if a handler finds that `until` has passed.
    /// Returns whether the caller has to spawn a task for the [marker](Self::run_marker).
    pub(super) fn begin(&self, driver: &Waker, until: Instant) -> bool {
        let mut state = self.state.lock();
        state.driver = Some((driver.clone(), until));
        self.is_active.store(true, Relaxed);
        !mem::replace(&mut state.is_marker_queued, true)
    }

    /// Waits at the back of the run queue, and then ends the hold.
    pub(super) async fn run_marker(&self) {
        // Unlike with `yield_now`, another thread can take this task over if a handler blocks this one.
        let mut has_yielded = false;
        poll_fn(|cx| {
            if mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        self.end_if(|state| mem::take(&mut state.is_marker_queued));
    }

    /// Whether the driver still has to wait. It asks this if something else has woken it, such as a new request.
    #[inline]
    pub(super) fn lasts(&self) -> bool {
        self.end_if_overdue();
        self.is_active.load(Relaxed)
    }

    /// Wakes the driver if its replies have waited long enough.
    #[inline]
    pub(crate) fn end_if_overdue(&self) {
        if self.is_active.load(Relaxed) {
            let now = Instant::now();
            self.end_if(|state| state.driver.as_ref().is_some_and(|(_, until)| now >= *until));
        }
    }

    fn end_if(&self, condition: impl FnOnce(&mut State) -> bool) {
        let mut state = self.state.lock();
        if condition(&mut state)
            && let Some((driver, _)) = state.driver.take()
        {
            self.is_active.store(false, Relaxed);
            drop(state);
            driver.wake();
        }
    }
}
