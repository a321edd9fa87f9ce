//! The load report of the [`backlog`](super::FEATURE_BACKLOG) feature, which says how long requests wait at a
//! node, and why.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message as _;
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

use super::{LOAD, LOAD_HEADER, Outline, encode};

/// The maximum encoded length of a report, which is enough for hundreds of methods. Longer reports are
/// ignored.
const MAX_LEN: usize = 32 << 10;

/// A node's report to one of its callers. Each report replaces the previous one.
///
/// Wait times are in microseconds, and are 0 unless the node is overloaded. The node adjusts the wait times
/// used for admission control according to how many requests still miss their deadlines.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LoadReport {
    /// The node's `max_concurrent_requests`, if the caller has reached it; otherwise 0.
    #[prost(uint64, tag = "1")]
    pub(crate) handler_limit: u64,
    /// How long a request on this stream waits for its turn, as adjusted for admission control.
    #[prost(uint64, tag = "2")]
    pub(crate) turn_wait: u64,
    /// How long a request waits inside the handler of each overloaded method, as adjusted for admission
    /// control.
    #[prost(btree_map = "string, uint64", tag = "3")]
    pub(crate) method_waits: BTreeMap<String, u64>,
    /// The longest measured wait, without adjustment. This is meant for operators.
    #[prost(uint64, tag = "4")]
    pub(crate) longest_wait: u64,
    /// The cause of the delay, if a request on this stream has waited for half of its timeout; otherwise
    /// empty. The cause is included in the errors of calls that time out.
    #[prost(string, tag = "5")]
    pub(crate) delay_cause: String,
    /// The latency of each method whose requests are slow. Balanced calls use it to postpone their hedges.
    #[prost(btree_map = "string, uint64", tag = "6")]
    pub(crate) method_latencies: BTreeMap<String, u64>,
    /// Those of the slow methods that have recently wasted work on a cancelled request.
    #[prost(string, repeated, tag = "7")]
    pub(crate) wasteful_methods: Vec<String>,
    /// The latency target of each method that has one. Every report in a stream lists them, even without an
    /// overload. The report in the response headers does not, because proxies limit the size of headers.
    #[prost(btree_map = "string, uint64", tag = "8")]
    pub(crate) latency_targets: BTreeMap<String, u64>,
}

impl LoadReport {
    /// Converts a wait time to the microseconds used in a report.
    pub(crate) fn micros(wait: Duration) -> u64 {
        u64::try_from(wait.as_micros()).unwrap_or(u64::MAX)
    }

    /// Returns how long a request for `method` would wait. If `method` is `None`, returns only how long a
    /// request would wait for its turn.
    pub(crate) fn wait(&self, method: Option<&str>) -> Duration {
        let in_handler = method.and_then(|method| self.method_waits.get(method)).copied().unwrap_or(0);
        Duration::from_micros(self.turn_wait.saturating_add(in_handler))
    }

    pub(crate) fn latency_target(&self, method: &str) -> Option<Duration> {
        self.latency_targets.get(method).copied().map(Duration::from_micros)
    }

    /// Decodes a report. An oversized or malformed report is treated as empty.
    pub(crate) fn read(payload: &[u8]) -> Self {
        (payload.len() <= MAX_LEN).then(|| Self::decode(payload).ok()).flatten().unwrap_or_default()
    }

    pub(crate) fn write(&self, id: u64, buf: &mut BytesMut) {
        encode(buf, &Outline::reply(id, LOAD), self.encoded_len(), |buf| self.encode_raw(buf));
    }

    /// Returns the initial report from a stream's response headers, if there is one.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let header = headers.get(LOAD_HEADER)?.clone();
        let mut metadata = MetadataMap::new();
        metadata.as_mut().insert(HeaderName::from_static(LOAD_HEADER), header);
        Some(Self::read(&metadata.get_bin(LOAD_HEADER)?.to_bytes().ok()?))
    }

    /// Encodes the report as a header value, or returns `None` if it is empty or too long.
    pub(crate) fn to_header(&self) -> Option<HeaderValue> {
        let encoded = Some(self.encode_to_vec()).filter(|encoded| (1..=MAX_LEN).contains(&encoded.len()))?;
        HeaderValue::from_bytes(BinaryMetadataValue::from_bytes(&encoded).as_encoded_bytes()).ok()
    }
}
