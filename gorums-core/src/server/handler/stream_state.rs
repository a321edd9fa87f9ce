//! Tracks whether a reply stream and its sender still exist, and how the sender ended.

use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use tokio::sync::Notify;
use tonic::Status;

use crate::util::sync::Mutex;

thread_local! {
    /// The address of the stream whose handler this thread is running, or 0. The thread's current request
    /// cannot serve for this, because an interceptor may run the handler in a task that has none.
    static RUNNING: Cell<usize> = const { Cell::new(0) };
}

/// The state that a streaming request shares with its `Updates`.
#[derive(Default)]
pub(super) struct StreamState {
    /// Whether the stream's `Updates` has ended, and how.
    sender: Mutex<Sender>,
    /// Notified when the sender ends.
    changed: Notify,
    has_ended: AtomicBool,
}

enum Sender {
    Active,
    Ended(Result<(), Status>),
}

impl Default for Sender {
    fn default() -> Self {
        Self::Ended(Ok(()))
    }
}

/// Marks this thread as running a stream's handler, until it is dropped.
pub(super) struct HandlerScope {
    outer: usize,
}

impl Drop for HandlerScope {
    fn drop(&mut self) {
        RUNNING.set(self.outer);
    }
}

impl StreamState {
    /// Starts a stream with a new sender.
    pub(super) fn open(&self) {
        *self.sender.lock() = Sender::Active;
    }

    pub(super) fn enter_handler(&self) -> HandlerScope {
        HandlerScope { outer: RUNNING.replace(self.address()) }
    }

    /// Returns whether this thread is running the stream's handler.
    #[inline]
    pub(super) fn is_handler_running(&self) -> bool {
        RUNNING.get() == self.address()
    }

    fn address(&self) -> usize {
        ptr::from_ref(self).addr()
    }

    pub(super) fn record_finished(&self, result: Result<(), Status>) {
        *self.sender.lock() = Sender::Ended(result);
        self.changed.notify_waiters();
    }

    /// Ends a sender that has not been finished. That fails the stream if the sender has left its handler,
    /// because the handler's own result then does not say whether the stream is complete.
    pub(super) fn record_sender_dropped(&self, method: &str, has_left_handler: bool) {
        if !self.has_sender() {
            return;
        }

        let result = if std::thread::panicking() {
            Err(Status::internal(format!("the task that sends the replies of {method} panicked")))
        } else if has_left_handler {
            Err(Status::internal(format!(
                "the replies of {method} may be incomplete, because their `Updates` left the handler and was \
                 dropped: end it with `finish(result)`"
            )))
        } else {
            Ok(())
        };
        self.record_finished(result);
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, SeqCst);
    }

    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    pub(super) fn has_sender(&self) -> bool {
        matches!(*self.sender.lock(), Sender::Active)
    }

    /// Returns the error with which the sender has ended, if any.
    pub(super) fn failure(&self) -> Option<Status> {
        match &*self.sender.lock() {
            Sender::Ended(Err(status)) => Some(status.clone()),
            Sender::Ended(Ok(())) | Sender::Active => None,
        }
    }

    pub(super) async fn sender_ended(&self) {
        // Subscribe before the check, so that no wake-up is lost.
        let changed = self.changed.notified();
        if self.has_sender() {
            changed.await;
        }
    }

    pub(super) async fn sender_failed(&self) {
        self.sender_ended().await;
        if self.failure().is_none() {
            std::future::pending::<()>().await;
        }
    }
}
