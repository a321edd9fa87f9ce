//! The status of a whole stream, in its headers or trailers.

use http::{HeaderMap, HeaderValue, Response};
use tonic::{Code, Status};

use crate::transport::hop::Hop;
use crate::wire;

/// How large the headers of a status may be for a Rust client, and for any other end. nginx takes 4 KiB by default.
const MAX_DIRECT: usize = 60 << 10;
const MAX_PROXIED: usize = 3 << 10;
const DETAILS: &str = "grpc-status-details-bin";

/// The head of a gRPC response.
pub(crate) fn grpc_response() -> Response<()> {
    let mut response = Response::new(());
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Adds a status to headers. One that the other end would reject as too large is cut, and says so.
pub(crate) fn write_status(status: &Status, hop: &Hop, headers: &mut HeaderMap) {
    write_status_within(status, if hop.is_rust_node() { MAX_DIRECT } else { MAX_PROXIED }, headers);
}

/// Adds a status to headers, in at most `limit` bytes. Returns whether nothing of it was left out.
pub(crate) fn write_status_within(status: &Status, limit: usize, headers: &mut HeaderMap) -> bool {
    let (mut status, mut is_whole) = (status.clone(), true);
    if let Err(error) = super::headers::prepare(status.metadata_mut().as_mut()) {
        let text = format!("{} [metadata left out: {error}]", status.message());
        status = Status::with_details(status.code(), text, status.details().to_vec().into());
        is_whole = false;
    }
    // A byte of the text takes up to three in a header.
    let text = format!("{} [cut: the status is too large]", wire::shorten(status.message(), limit / 4));
    let shorter = Status::with_metadata(status.code(), &text, status.metadata().clone());
    for status in [&status, &shorter, &Status::new(status.code(), text)] {
        let mut added = HeaderMap::new();
        if status.add_header(&mut added).is_ok() && wire::metadata_size(&added) <= limit {
            headers.extend(added);
            break;
        }
        is_whole = false;
    }
    is_whole
}

/// The error in headers or trailers, if there is one.
pub(super) fn read_error(headers: &HeaderMap) -> Option<Status> {
    let mut metadata = tonic::metadata::MetadataMap::from_headers(headers.clone());
    // tonic panics on details that are not base64.
    if metadata.get_bin(DETAILS).is_some_and(|details| details.to_bytes().is_err()) {
        metadata.remove_bin(DETAILS);
    }
    Status::from_header_map(metadata.as_ref()).filter(|status| status.code() != Code::Ok)
}
