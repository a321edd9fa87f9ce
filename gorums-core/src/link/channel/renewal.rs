//! Notices that the user has renewed the metadata of connections since a node refused it, as for an expired token (G12).

use std::future::pending;

use tokio::sync::watch;
use tonic::metadata::MetadataMap;

use super::Channel;

/// Remembers which version of the metadata a dial has sent.
#[derive(Clone)]
pub(crate) struct SentMetadata(watch::Receiver<MetadataMap>);

impl SentMetadata {
    /// The latest metadata, and its version.
    pub(crate) fn latest(source: &watch::Receiver<MetadataMap>) -> (MetadataMap, Self) {
        let mut receiver = source.clone();
        let metadata = receiver.borrow_and_update().clone();
        (metadata, Self(receiver))
    }

    pub(crate) fn is_outdated(&self) -> bool {
        // The receiver's own `has_changed` fails once the sender is gone.
        self.0.borrow().has_changed()
    }
}

impl Channel {
    /// Records the metadata with which the node has refused the last dial; `None` if that dial has ended in another way.
    pub(crate) fn set_refused_metadata(&self, sent: Option<SentMetadata>) {
        *self.liveness.refused_metadata.lock() = sent;
    }

    /// Resolves when there is newer metadata than what the node has refused.
    pub(crate) async fn metadata_renewed(&self) {
        let refused = self.liveness.refused_metadata.lock().clone();
        if let Some(SentMetadata(mut receiver)) = refused
            && receiver.changed().await.is_ok()
        {
            return;
        }
        pending::<()>().await;
    }

    /// Lets requests wait for another dial if the node has not seen the latest metadata. The dialler notices that too, but a call may
    /// be faster.
    #[cold]
    pub(super) fn redial_if_metadata_is_renewed(&self) {
        let refused = self.liveness.refused_metadata.lock().take_if(|sent| sent.is_outdated());
        if refused.is_some() {
            self.request_redial();
        }
    }
}
