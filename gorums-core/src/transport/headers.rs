//! Users' metadata in the headers of a stream.

use http::HeaderMap;
use http::header::CONTENT_LENGTH;

/// The headers of HTTP/1 that make a message of HTTP/2 malformed (RFC 9113, 8.2.2).
const FORBIDDEN: [&str; 5] = ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"];

#[derive(Debug, thiserror::Error)]
#[error("HTTP/2 forbids the metadata key `{0}` on a connection: use another key")]
pub(crate) struct ForbiddenKey(&'static str);

/// Makes metadata fit for the headers of a stream, which has no length that it could announce.
pub(crate) fn prepare(metadata: &mut HeaderMap) -> Result<(), ForbiddenKey> {
    metadata.remove(CONTENT_LENGTH);
    FORBIDDEN.into_iter().find(|key| metadata.contains_key(*key)).map_or(Ok(()), |key| Err(ForbiddenKey(key)))
}
