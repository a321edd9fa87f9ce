//! Notices that the user has renewed the metadata of connections since a node refused it, as for an expired token (G12).

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use super::Channel;

/// How long after a refused renewal the next one is tried. Without it, a program that logs in at each refusal would dial as often as
/// it calls. Calls that need a node which is down cause dials at about this rate, too.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The metadata with which a node has refused a stream.
#[derive(Clone)]
pub(crate) struct RefusedMetadata {
    metadata: Arc<MetadataMap>,
    /// The earliest time at which other metadata is tried. `None` until the node has refused a renewal.
    next_renewal_at: Option<Instant>,
}

impl RefusedMetadata {
    /// Records a refusal. `previous` is that of the dial before, if the node has refused that one too.
    pub(crate) fn new(metadata: MetadataMap, previous: Option<&Self>, now: Instant) -> Self {
        let is_renewal = previous.is_some_and(|previous| previous.differs_from(&metadata));
        let allowed_at = previous.and_then(|previous| previous.next_renewal_at);
        Self {
            metadata: Arc::new(metadata),
            next_renewal_at: if is_renewal { Some(now + RENEWAL_INTERVAL) } else { allowed_at },
        }
    }

    /// Whether the `latest` metadata is different.
    pub(crate) fn is_renewed(&self, latest: &watch::Receiver<MetadataMap>) -> bool {
        self.differs_from(&latest.borrow())
    }

    pub(crate) fn next_renewal_at(&self) -> Option<Instant> {
        self.next_renewal_at
    }

    /// Treats the `latest` metadata as refused too, so that only its next change counts as a renewal.
    pub(crate) fn ignore_renewal(&mut self, latest: &watch::Receiver<MetadataMap>) {
        self.metadata = Arc::new(latest.borrow().clone());
    }

    fn differs_from(&self, other: &MetadataMap) -> bool {
        (*self.metadata).as_ref() != other.as_ref()
    }
}

impl Channel {
    /// Records the metadata with which the node has refused the last dial; `None` if that dial has ended in another way.
    pub(crate) fn set_refused_metadata(&self, refused: Option<RefusedMetadata>) {
        *self.liveness.refused_metadata.lock() = refused;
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

    /// Lets requests wait for another dial if the metadata is renewed. The dialler notices that too, but a call may be faster.
    #[cold]
    pub(super) fn redial_if_metadata_is_renewed(&self) {
        let latest = &self.pool().options().headers;
        let refused = self.liveness.refused_metadata.lock().take_if(|refused| refused.is_renewed(latest));
        if refused.is_some() {
            self.request_redial();
        }
    }
}
