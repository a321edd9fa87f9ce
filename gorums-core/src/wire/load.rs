//! The report of the feature [`backlog`](super::FEATURE_BACKLOG): how long requests wait at a node, and why.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message as _;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use super::{LOAD, LOAD_HEADER, Outline, encode};

/// A longer report is ignored. This one has room for hundreds of methods.
const MAX_LEN: usize = 32 << 10;

/// What a node tells one of its callers. Each report replaces the one before it.
///
/// Waits are in microseconds, and 0 unless the node is overloaded. The node corrects those that decide on calls, by how
/// many requests still miss their deadlines.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LoadReport {
    /// The node's `max_concurrent_requests`, if the caller has reached it; otherwise 0.
    #[prost(uint64, tag = "1")]
    pub(crate) handler_limit: u64,
    /// The corrected wait of any request on this stream for its turn.
    #[prost(uint64, tag = "2")]
    pub(crate) turn_wait: u64,
    /// The corrected waits within the handlers of overloaded methods.
    #[prost(btree_map = "string, uint64", tag = "3")]
    pub(crate) method_waits: BTreeMap<String, u64>,
    /// The longest wait as it was measured, for operators.
    #[prost(uint64, tag = "4")]
    pub(crate) longest_wait: u64,
    /// Why a request on this stream has waited for half of its timeout, for the errors of calls that time out; empty if none has.
    #[prost(string, tag = "5")]
    pub(crate) delay_cause: String,
}

impl LoadReport {
    /// A wait in the unit of a report.
    pub(crate) fn micros(wait: Duration) -> u64 {
        u64::try_from(wait.as_micros()).unwrap_or(u64::MAX)
    }

    /// How long a request of this method would wait. Without a method, only for its turn.
    pub(crate) fn wait(&self, method: Option<&str>) -> Duration {
        let in_handler = method.and_then(|method| self.method_waits.get(method)).copied().unwrap_or(0);
        Duration::from_micros(self.turn_wait.saturating_add(in_handler))
    }

    /// A report that cannot be decoded counts as an empty one.
    pub(crate) fn read(payload: &[u8]) -> Self {
        (payload.len() <= MAX_LEN).then(|| Self::decode(payload).ok()).flatten().unwrap_or_default()
    }

    pub(crate) fn write(&self, id: u64, buf: &mut BytesMut) {
        encode(buf, &Outline::reply(id, LOAD), self.encoded_len(), |buf| self.encode_raw(buf));
    }

    /// The report with which a stream was accepted, if there is one.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let (header, mut metadata) = (headers.get(LOAD_HEADER)?.clone(), MetadataMap::new());
        metadata.as_mut().insert(HeaderName::from_static(LOAD_HEADER), header);
        Some(Self::read(&metadata.get_bin(LOAD_HEADER)?.to_bytes().ok()?))
    }

    /// The value of the header, unless there is nothing to report.
    pub(crate) fn to_header(&self) -> Option<HeaderValue> {
        let encoded = Some(self.encode_to_vec()).filter(|encoded| (1..=MAX_LEN).contains(&encoded.len()))?;
        HeaderValue::from_bytes(BinaryMetadataValue::from_bytes(&encoded).as_encoded_bytes()).ok()
    }
}
