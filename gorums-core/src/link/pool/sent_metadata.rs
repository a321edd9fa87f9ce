//! Tracks which version of the user's metadata each stream was opened with. When one node rejects a version,
//! all streams that use it find out. See `link/dial/renewal.rs` for an overview.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::HeaderMap;
use tokio::sync::watch;
use tonic::metadata::MetadataMap;

use crate::transport::TransportError;
use crate::util::sync::Mutex;

/// An immutable copy of the user's metadata. It is cheap to clone, and compares by content.
#[derive(Clone, PartialEq)]
// The metadata may contain a token, so `Debug` is derived only in tests.
#[cfg_attr(test, derive(Debug))]
pub(crate) struct MetadataSnapshot(Arc<HeaderMap>);

impl MetadataSnapshot {
    pub(crate) fn new(metadata: &MetadataMap) -> Self {
        Self(Arc::new(metadata.clone().into_headers()))
    }

    pub(crate) fn to_headers(&self) -> HeaderMap {
        HeaderMap::clone(&self.0)
    }

    /// Returns the size of the metadata, as HTTP/2 measures it.
    pub(crate) fn size(&self) -> usize {
        crate::transport::header_list_size(&self.0)
    }

    /// Returns whether the user has replaced this metadata with a different value.
    pub(crate) fn is_renewed(&self, latest: &watch::Receiver<MetadataMap>) -> bool {
        self.differs_from(&latest.borrow())
    }

    pub(crate) fn differs_from(&self, other: &MetadataMap) -> bool {
        let other: &HeaderMap = other.as_ref();
        *self.0 != *other
    }
}

/// One version of a pool's connection metadata, shared by the streams that were opened with it.
pub(crate) struct SentMetadata {
    pub(crate) snapshot: MetadataSnapshot,
    is_rejected: AtomicBool,
}

impl SentMetadata {
    /// Records why a stream with this metadata failed. Call it before failing the stream's requests, because
    /// their callers may renew the token immediately.
    pub(crate) fn record_failure(&self, error: &TransportError) {
        if error.rejects_credentials() {
            self.is_rejected.store(true, Relaxed);
        }
    }

    /// Returns `None` if some node has rejected this metadata and the user has replaced it. Otherwise,
    /// returns a guard that blocks renewals.
    #[cold]
    pub(crate) fn lock_unless_superseded<'a>(
        &self,
        latest: &'a watch::Receiver<MetadataMap>,
    ) -> Option<watch::Ref<'a, MetadataMap>> {
        let latest = latest.borrow();
        let is_superseded = self.is_rejected.load(Relaxed) && self.snapshot.differs_from(&latest);
        (!is_superseded).then_some(latest)
    }
}

/// The metadata that a pool's newest streams were opened with.
#[derive(Default)]
pub(crate) struct LastSentMetadata(Mutex<Option<Arc<SentMetadata>>>);

impl LastSentMetadata {
    /// Returns the `latest` metadata for a new stream, reusing the last version if it is unchanged.
    pub(crate) fn refresh(&self, latest: &watch::Receiver<MetadataMap>) -> Arc<SentMetadata> {
        let mut last = self.0.lock();
        let latest = latest.borrow();
        last.take_if(|last| last.snapshot.differs_from(&latest));

        let new_version = || {
            let snapshot = MetadataSnapshot::new(&latest);
            Arc::new(SentMetadata { snapshot, is_rejected: AtomicBool::new(false) })
        };
        last.get_or_insert_with(new_version).clone()
    }
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};

    use super::*;
    use crate::error::StreamStatus;

    fn token(value: &'static str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert("token", value.parse().unwrap());
        metadata
    }

    #[test]
    fn token_is_superseded_once_it_is_both_rejected_and_replaced() {
        // Each case lists the status code, if any, with which another stream using the "old" token was
        // rejected, then the latest token, and then the expected result.
        for (refusal, latest, is_superseded) in [
            (None, "new", false),
            (Some(Code::Unauthenticated), "old", false),
            (Some(Code::Unauthenticated), "new", true),
            (Some(Code::PermissionDenied), "new", true),
            (Some(Code::Unavailable), "new", false),
        ] {
            let (sender, receiver) = watch::channel(token("old"));
            let versions = LastSentMetadata::default();
            let this_stream = versions.refresh(&receiver);
            let other_stream = versions.refresh(&receiver);

            if let Some(code) = refusal {
                let status = StreamStatus::new(Status::new(code, "refused"), true);
                other_stream.record_failure(&TransportError::Status(status));
            }
            sender.send_replace(token(latest));

            let guard = this_stream.lock_unless_superseded(&receiver);
            assert_eq!(guard.is_none(), is_superseded, "{refusal:?}, {latest}");
        }
    }
}
