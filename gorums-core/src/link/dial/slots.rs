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
    /// Waits until fewer than `limit()` slots are in use, and takes one. Cancel safe.
    pub(super) async fn acquire(&self, limit: impl Fn() -> usize) -> StreamSlot {
        let take_if_below = |limit: usize| {
            self.0.send_if_modified(|used| {
                let is_free = *used < limit;
                *used += usize::from(is_free);
                is_free
            })
        };

        let mut changes = self.0.subscribe();
        while !take_if_below(limit()) {
            // This cannot fail, because `self` keeps the channel open.
            let _ = changes.changed().await;
        }
        StreamSlot(self.0.clone())
    }

    /// Makes the waiting tasks read the limit again, which a server may change at any time (RFC 9113, 6.5.2).
    pub(super) fn notify_limit_changed(&self) {
        self.0.send_if_modified(|_| true);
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
