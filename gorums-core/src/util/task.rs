//! Spawns, wakes and aborts the library's tasks. All tasks share one future type, because Tokio's task
//! machinery is monomorphized for each type.
//!
//! Server tasks use a second type (`server/tasks.rs`), because boxing their wrapper would add an allocation
//! to every plain gRPC call.

use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Poll, Waker};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs a task on the current runtime.
pub(crate) fn spawn(task: Task) -> JoinHandle<()> {
    spawn_on(&Handle::current(), task)
}

pub(crate) fn spawn_on(runtime: &Handle, task: Task) -> JoinHandle<()> {
    runtime.spawn(task)
}

/// Boxes a future as a trait object, so that its code is compiled in the caller's codegen unit.
///
/// A wrapper such as `Timeout<F>` or `Pin<Box<F>>` would be compiled in another unit, along with a copy of
/// all the code that `F` uses.
#[inline]
pub(crate) fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

/// Stores `waker` in `slot`, unless the existing waker would wake the same task.
#[inline]
pub(crate) fn register_waker(slot: &mut Option<Waker>, waker: &Waker) {
    if !slot.as_ref().is_some_and(|kept| kept.will_wake(waker)) {
        *slot = Some(waker.clone());
    }
}

/// Wakes a task, if there is one. Do not call this while holding a lock.
#[inline]
pub(crate) fn wake(task: Option<Waker>) {
    if let Some(task) = task {
        task.wake();
    }
}

/// Tells a group of tasks to stop immediately.
#[derive(Debug, Default)]
pub(crate) struct AbortSignal {
    token: CancellationToken,
    /// Whether the token is cancelled. Tasks read this on every poll, and querying the token would take two
    /// locks.
    is_raised: AtomicBool,
}

impl AbortSignal {
    pub(crate) fn raise(&self) {
        self.is_raised.store(true, SeqCst);
        self.token.cancel();
    }

    /// Returns a token that is cancelled when the signal is raised.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Runs `task` until it completes or the signal is raised. The signal wakes only the waker from the first
    /// poll, so await this future directly in a task, where the waker never changes.
    pub(crate) async fn run_until_raised<F: Future + ?Sized>(
        &self,
        mut task: Pin<&mut F>,
    ) -> Option<F::Output> {
        let mut raised = pin!(self.token.cancelled());
        let mut is_first = true;

        poll_fn(move |cx| {
            // Poll the token only once, to register the waker. After that, reading the flag is enough.
            let was_already_raised = mem::take(&mut is_first) && raised.as_mut().poll(cx).is_ready();
            if was_already_raised || self.is_raised.load(SeqCst) {
                return Poll::Ready(None);
            }
            task.as_mut().poll(cx).map(Some)
        })
        .await
    }
}
