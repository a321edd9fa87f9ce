//! Notifies streams that their peer's access has been revoked.

use std::sync::Arc;

use tokio::sync::SetOnce;
use tonic::Status;

/// A one-shot signal that carries the status to send to the peer. Clones share the signal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Revocation(Arc<SetOnce<Status>>);

impl Revocation {
    /// Fires the signal. Only the first reason is kept.
    pub(crate) fn revoke(&self, reason: Status) {
        let _ = self.0.set(reason);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.0.initialized()
    }

    /// Returns whether a clone of this signal exists.
    #[cfg(feature = "_tls")]
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(crate) async fn revoked(&self) -> Status {
        self.0.wait().await.clone()
    }
}
