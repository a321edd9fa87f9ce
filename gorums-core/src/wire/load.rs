//! The report of the feature [`backlog`](super::FEATURE_BACKLOG): why requests wait at a node.

use bytes::BytesMut;
use prost::Message as _;

use super::{LOAD, Outline, encode};

/// What a node tells one of its callers. Each report replaces the one before it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LoadReport {
    /// The node's `max_concurrent_requests`, if the caller has reached it; otherwise 0.
    #[prost(uint64, tag = "1")]
    pub(crate) handler_limit: u64,
}

impl LoadReport {
    /// A report that cannot be decoded counts as an empty one.
    pub(crate) fn read(payload: &[u8]) -> Self {
        Self::decode(payload).unwrap_or_default()
    }

    pub(crate) fn write(&self, id: u64, buf: &mut BytesMut) {
        encode(buf, &Outline::reply(id, LOAD), self.encoded_len(), |buf| self.encode_raw(buf));
    }
}
