//! Holds requests back from a stream whose token the peer is likely to reject.
//!
//! A stream may carry requests before the peer has accepted its token. If another node rejects that token and
//! the user replaces it, the token is *superseded*. Unsent requests then stay queued until this peer has
//! decided, so that they do not fail with the old token. They are sent sooner if the queue is half full, or
//! if half of the drain timeout has passed, because the peer may still accept the token. See
//! `link/dial/renewal.rs` for an overview.

use std::sync::Arc;

use tokio::time::Instant;

use super::Network;
use crate::link::pool::SentMetadata;

impl Network {
    /// Records that the peer may still reject `metadata`.
    pub(crate) fn set_unconfirmed_metadata(&mut self, metadata: Option<Arc<SentMetadata>>) {
        self.unconfirmed_metadata = metadata;
    }

    /// Returns whether requests should be held back, provided that the queue has room for them.
    #[inline]
    pub(super) fn should_hold_requests(&self) -> bool {
        self.unconfirmed_metadata.as_deref().is_some_and(|sent| {
            sent.lock_unless_superseded(&self.channel.pool().options().headers).is_none()
                && self.has_time_to_hold()
        })
    }

    fn has_time_to_hold(&self) -> bool {
        self.channel.hold_deadline().is_none_or(|end| Instant::now() < end)
    }

    /// Moves up to `max_bytes` of requests from the queue to the batch, unless they are being held back
    /// because the stream's token is superseded.
    #[inline]
    pub(super) fn take_requests_unless_held(&mut self, max_bytes: usize) {
        // Block renewals until the requests are taken. Otherwise, another thread could renew the token and
        // queue a request just after the check.
        let _metadata_guard;
        if let Some(sent) = &self.unconfirmed_metadata {
            let guard = sent.lock_unless_superseded(&self.channel.pool().options().headers);
            if guard.is_none()
                && self.has_time_to_hold()
                && self.channel.with_queue(|queue| queue.can_hold_requests())
            {
                return;
            }
            _metadata_guard = guard;
        }

        self.outgoing_batch.fill_from_queue(&self.channel, max_bytes);
    }
}
