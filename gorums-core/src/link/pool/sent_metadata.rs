//! Shares the rejection of a token among all streams that were opened with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::watch;
use tonic::metadata::MetadataMap;

use crate::transport::TransportError;
use crate::util::sync::Mutex;

/// One version of a pool's connection metadata.
pub(crate) struct SentMetadata {
    pub(crate) metadata: MetadataMap,
    is_rejected: AtomicBool,
}

impl SentMetadata {
    /// Records why a stream with this metadata failed. Call it before failing the stream's requests, because their callers may
    /// renew the token immediately.
    pub(crate) fn record_failure(&self, error: &TransportError) {
        if error.rejects_credentials() {
            self.is_rejected.store(true, Relaxed);
        }
    }

    /// Returns `None` if some node has rejected this metadata and the user has replaced it. Otherwise, returns a guard that blocks
    /// renewals.
    #[cold]
    pub(crate) fn lock_unless_superseded<'a>(
        &self,
        latest: &'a watch::Receiver<MetadataMap>,
    ) -> Option<watch::Ref<'a, MetadataMap>> {
        let latest = latest.borrow();
        let is_superseded = self.is_rejected.load(Relaxed) && latest.as_ref() != self.metadata.as_ref();
        (!is_superseded).then_some(latest)
    }
}

/// The metadata of a pool's newest streams.
#[derive(Default)]
pub(crate) struct LastSentMetadata(Mutex<Option<Arc<SentMetadata>>>);

impl LastSentMetadata {
    /// Returns the `latest` metadata for a new stream, reusing the last version if it is unchanged.
    pub(crate) fn refresh(&self, latest: &watch::Receiver<MetadataMap>) -> Arc<SentMetadata> {
        let mut last = self.0.lock();
        let latest = latest.borrow();
        last.take_if(|last| last.metadata.as_ref() != latest.as_ref());
        let new_version =
            || Arc::new(SentMetadata { metadata: latest.clone(), is_rejected: AtomicBool::new(false) });
        last.get_or_insert_with(new_version).clone()
    }
}
