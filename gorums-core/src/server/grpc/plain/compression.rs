//! gRPC message compression. Only gzip is supported, and only with the `gzip` feature.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use tonic::Status;

use crate::transport::lists;
use crate::wire::header;

pub(super) const GZIP: &str = "gzip";
/// The algorithms that this server can decompress.
pub(super) const ACCEPTED: &str = if cfg!(feature = "gzip") { "gzip,identity" } else { "identity" };

/// Whether replies to a request with these headers may be compressed.
pub(super) fn can_compress(headers: &HeaderMap) -> bool {
    cfg!(feature = "gzip") && lists(headers, &header::ACCEPT_ENCODING, GZIP)
}

/// Compresses a reply, or returns `None` if it must be sent uncompressed.
#[cfg(feature = "gzip")]
pub(super) fn compress(message: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    std::io::Write::write_all(&mut encoder, message).ok()?;
    encoder.finish().ok()
}

#[cfg(not(feature = "gzip"))]
pub(super) fn compress(_: &[u8]) -> Option<Vec<u8>> {
    None
}

/// Decompresses a request to at most `limit` bytes, using the algorithm that the client announced.
#[cfg_attr(not(feature = "gzip"), expect(unused_variables, reason = "there is no algorithm"))]
pub(super) fn decompress(
    algorithm: Option<&HeaderValue>,
    message: &[u8],
    limit: usize,
) -> Result<Bytes, Status> {
    match algorithm {
        #[cfg(feature = "gzip")]
        Some(algorithm) if algorithm == GZIP => gunzip(message, limit),
        Some(algorithm) => Err(Status::unimplemented(format!(
            "the compression {algorithm:?} is not supported; this server accepts {ACCEPTED}"
        ))),
        None => Err(Status::internal(
            "a request has the compressed flag set, but the call has no grpc-encoding header",
        )),
    }
}

#[cfg(feature = "gzip")]
fn gunzip(message: &[u8], limit: usize) -> Result<Bytes, Status> {
    use std::io::Read;

    use crate::error::Advice;

    let mut decoder = flate2::bufread::MultiGzDecoder::new(message).take((limit as u64).saturating_add(1));
    let mut decompressed = Vec::new();
    match decoder.read_to_end(&mut decompressed) {
        Ok(len) if len <= limit => Ok(decompressed.into()),
        Ok(_) => Err(Status::resource_exhausted(format!(
            "a request decompresses to more than the limit of {limit} bytes{}",
            Advice::ChangeCode("raise `max_message_size`").after(": ")
        ))),
        Err(error) => Err(Status::internal(format!("could not decompress a request with gzip: {error}"))),
    }
}
