//! A wrapper around Tokio's `watch` channel that wakes receivers in the order in which they started waiting.
//!
//! Tokio wakes receivers in a random order that no seed controls, which would make tests nondeterministic.
//! Builds without the `testing` feature use Tokio's channel directly.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use tokio::sync::watch::error::RecvError;
use tokio::sync::{Notify, watch};

#[derive(Debug)]
pub(crate) struct Sender<T> {
    inner: watch::Sender<T>,
    /// Declared after `inner`, so that receivers are woken after the channel has closed.
    changed: NotifyOnDrop,
}

#[derive(Debug)]
struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { inner: watch::Sender::new(value), changed: NotifyOnDrop(Arc::default()) }
    }

    pub(crate) fn borrow(&self) -> watch::Ref<'_, T> {
        self.inner.borrow()
    }

    pub(crate) fn subscribe(&self) -> Receiver<T> {
        Receiver { inner: self.inner.subscribe(), changed: self.changed.0.clone() }
    }

    pub(crate) fn send_replace(&self, value: T) -> T {
        let old = self.inner.send_replace(value);
        self.changed.0.notify_waiters();
        old
    }

    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let is_modified = self.inner.send_if_modified(modify);
        if is_modified {
            self.changed.0.notify_waiters();
        }
        is_modified
    }
}

impl<T: Default> Default for Sender<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

/// Dereferences to Tokio's receiver, but overrides the methods that wait.
#[derive(Clone, Debug)]
pub(crate) struct Receiver<T> {
    inner: watch::Receiver<T>,
    changed: Arc<Notify>,
}

impl<T> Receiver<T> {
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let notified = self.changed.notified();
            if !matches!(self.inner.has_changed(), Ok(false)) {
                // There is a new value or the channel is closed, so this does not wait.
                return self.inner.changed().await;
            }
            notified.await;
        }
    }

    pub(crate) async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<watch::Ref<'_, T>, RecvError> {
        while !condition(&self.inner.borrow_and_update()) {
            self.changed().await?;
        }
        // Check again, because another thread may have changed the value in the meantime.
        self.inner.wait_for(condition).await
    }
}

impl<T> Deref for Receiver<T> {
    type Target = watch::Receiver<T>;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl<T> DerefMut for Receiver<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.inner
    }
}
