//! Shares the metadata that a node has rejected between a channel's dialler and its callers, so that
//! whichever runs first notices a renewal. See `link/dial/renewal.rs` for an overview.

use std::future::pending;

use super::Channel;
use crate::error::{NodeErrorKind, Source};
use crate::link::pool::MetadataSnapshot;

impl Channel {
    /// Marks the channel as [disconnected](Self::mark_disconnected) because the node rejected its metadata.
    /// If the metadata has already been renewed, no requests fail.
    pub(crate) fn mark_refused(&self, source: &Source, fail_fast: bool, refused: MetadataSnapshot) {
        // Disconnect first, because callers check `refused_metadata` only on a disconnected channel. This
        // order ensures that either this method or the next caller notices a concurrent renewal.
        self.mark_disconnected(source.clone(), false);

        let mut current = self.liveness.refused_metadata.lock();
        let is_renewed = current.insert(refused).is_renewed(&self.pool().options().headers);
        if fail_fast && !is_renewed {
            let failed = self.with_queue(|queue| queue.start_failing_fast(Some(source.clone())));
            drop(current);
            self.fail_unsent(failed, &NodeErrorKind::Unavailable, Some(source));
        }
    }

    pub(crate) fn clear_refused_metadata(&self) {
        *self.liveness.refused_metadata.lock() = None;
    }

    /// Waits until the metadata differs from what the node rejected.
    pub(crate) async fn metadata_renewed(&self) {
        let refused = self.liveness.refused_metadata.lock().clone();
        if let Some(refused) = refused {
            let mut latest = self.pool().options().headers.clone();
            loop {
                if refused.differs_from(&latest.borrow_and_update()) {
                    return;
                }
                if latest.changed().await.is_err() {
                    break;
                }
            }
        }

        pending::<()>().await;
    }

    /// If the rejected metadata has been renewed, requests a redial and makes requests wait for it. The
    /// dialler's task also watches for renewals, but a new call may arrive before that task runs.
    #[cold]
    pub(super) fn redial_if_metadata_is_renewed(&self) {
        let latest = &self.pool().options().headers;

        // Hold the lock until the queue accepts requests again. Otherwise, a concurrent caller could see that
        // the rejection is cleared, and then have its request rejected by the queue.
        let mut refused = self.liveness.refused_metadata.lock();
        if refused.take_if(|refused| refused.is_renewed(latest)).is_some() {
            self.resume_accepting();
            drop(refused);
            self.request_redial();
        }
    }
}
