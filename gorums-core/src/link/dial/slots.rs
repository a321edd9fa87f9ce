//! Keeps a connection's secondary streams within the server's limit.
//!
//! `h2` would queue an excess stream until another one ends, and keeps it in memory even if it is dropped. An
//! order key that retries for hours would leak one stream per attempt, so it must wait before it opens one.

use std::sync::Arc;

use crate::util::sync::watch;

/// The number of secondary streams that are open on a connection.
pub(super) struct StreamSlots(Arc<watch::Sender<usize>>);

/// The right to open one stream. Dropping it frees the slot.
pub(super) struct StreamSlot(Arc<watch::Sender<usize>>);

impl Default for StreamSlots {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(0)))
    }
}

impl StreamSlots {
    /// Waits until fewer than `limit` slots are in use, and takes one. Cancel safe.
    pub(super) async fn acquire(&self, limit: usize) -> StreamSlot {
        let take_if_free = |used: &mut usize| {
            let is_free = *used < limit;
            *used += usize::from(is_free);
            is_free
        };

        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(take_if_free) {
            // This cannot fail, because `self` keeps the channel open.
            let _ = changes.changed().await;
        }
        StreamSlot(self.0.clone())
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.0.send_if_modified(|used| {
            *used -= 1;
            true
        });
    }
}
