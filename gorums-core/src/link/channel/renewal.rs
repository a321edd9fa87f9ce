//! Shares the metadata that a node has refused between a channel's dialler and its callers, so that whoever
//! runs first notices a renewal. See `link/dial/renewal.rs` for an overview.

use std::future::pending;

use super::Channel;
use crate::error::{NodeErrorKind, Source};
use crate::link::pool::MetadataSnapshot;

impl Channel {
    /// Like [`mark_disconnected`](Self::mark_disconnected), for a node that has refused some metadata. If
    /// that metadata has already been renewed, no request fails.
    pub(crate) fn mark_refused(&self, source: &Source, fail_fast: bool, refused: MetadataSnapshot) {
        // From here on, callers take the lock below, so either this method or the next caller sees a
        // concurrent renewal.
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

    /// Resolves when the metadata differs from what the node has refused.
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

    /// Lets requests wait for another dial if the metadata has been renewed. The dialler notices that too,
    /// but a call may be faster.
    #[cold]
    pub(super) fn redial_if_metadata_is_renewed(&self) {
        let latest = &self.pool().options().headers;

        // Hold the lock until the queue accepts requests, because a concurrent caller will find nothing to
        // take.
        let mut refused = self.liveness.refused_metadata.lock();
        if refused.take_if(|refused| refused.is_renewed(latest)).is_some() {
            self.resume_accepting();
            drop(refused);
            self.request_redial();
        }
    }
}
