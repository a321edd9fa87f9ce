//! Prepares user metadata for use as stream headers.

use http::HeaderMap;
use http::header::CONTENT_LENGTH;

/// The HTTP/1 headers that make an HTTP/2 message malformed (RFC 9113, 8.2.2).
const FORBIDDEN: [&str; 5] = ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"];

/// The overhead that HTTP/2 counts for each field of a header list (RFC 9113, 6.5.2).
const FIELD_OVERHEAD: usize = 32;

#[derive(Debug, thiserror::Error)]
#[error("HTTP/2 forbids the metadata key `{0}` on a connection: use another key")]
pub(crate) struct ForbiddenKey(&'static str);

/// Removes `content-length`, because a stream has no known length, and rejects keys that HTTP/2 forbids.
pub(crate) fn prepare(metadata: &mut HeaderMap) -> Result<(), ForbiddenKey> {
    metadata.remove(CONTENT_LENGTH);
    let forbidden = FORBIDDEN.into_iter().find(|key| metadata.contains_key(*key));
    forbidden.map_or(Ok(()), |key| Err(ForbiddenKey(key)))
}

/// Returns the size of a header list, as HTTP/2 measures it.
pub(crate) fn header_list_size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD).sum()
}
