//! Tells streams that their peer is no longer welcome.

use std::sync::Arc;

use tokio::sync::SetOnce;
use tonic::Status;

/// A signal that is given at most once, with the reason for the peer. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Revocation(Arc<SetOnce<Status>>);

impl Revocation {
    /// Gives the signal. The first reason counts.
    pub(crate) fn revoke(&self, reason: Status) {
        let _ = self.0.set(reason);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.0.initialized()
    }

    /// Whether a clone of this signal exists.
    #[cfg(feature = "_tls")]
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(crate) async fn revoked(&self) -> Status {
        self.0.wait().await.clone()
    }
}
