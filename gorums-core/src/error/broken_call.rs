//! Recognizes the statuses that a tonic client returns, and among them those from calls that failed in
//! transit, for example because the client lost its connection.
//!
//! No server chose the code of such a failure, so the code does not indicate whether the request took effect.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;

use tokio::time::error::Elapsed;
use tonic::{Code, ConnectError, Status};

use crate::error::{NodeError, QuorumError, ambiguity};

/// The message prefixes that tonic uses when a proxy has lost its server, or when a reply is too large.
/// Nothing else identifies these statuses. The `tonic_calls` tests fail if the wording changes.
///
/// tonic's other statuses for a failed reply have an ambiguous code or a source, except for
/// [one](rejects_reply_encoding).
const TONIC_TEXTS: [&str; 5] = [
    "grpc-status header missing, mapped from HTTP status code 5",
    "Error, decoded message length too large",
    "Error decompressing: size limit",
    // A tonic server sends these two after its handler has returned.
    "Error, encoded message length too large",
    "Cannot return body with more than 4GB",
];

/// The message prefix that tonic uses for any response that is not gRPC, such as a proxy's error page.
const NOT_GRPC: &str = "grpc-status header missing";

/// A header of every gRPC response. A tonic client leaves it in the metadata of the status that it returns.
const CONTENT_TYPE: &str = "content-type";

/// The header in which tonic lists its encodings when it cannot decompress a message.
const ACCEPTED_ENCODINGS: &str = "grpc-accept-encoding";

/// Returns whether the status is the error of a call, or has one as its source, rather than being a handler's
/// own verdict.
///
/// The status in the trailers of a tonic reply stream looks like any other, and is not recognized.
pub(super) fn is_from_a_call(status: &Status) -> bool {
    let is_call_error = |cause: &(dyn Error + 'static)| {
        cause.downcast_ref().map_or_else(|| verdict(cause).is_some(), ambiguity::may_have_run)
    };

    has_response_headers(status)
        || status.message().starts_with(NOT_GRPC)
        || may_have_run(status)
        || successors(status.source(), |&cause| cause.source()).any(is_call_error)
}

fn has_response_headers(status: &Status) -> bool {
    status
        .metadata()
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_encoded_bytes().starts_with(b"application/grpc"))
}

/// Makes a status without a source look like a handler's own, so that only a marker can make it ambiguous.
pub(super) fn without_signs_of_a_call(mut status: Status) -> Status {
    if has_response_headers(&status) {
        status.metadata_mut().remove(CONTENT_TYPE);
        status.metadata_mut().remove(ACCEPTED_ENCODINGS);
    }
    if !status.message().starts_with(NOT_GRPC) {
        return status;
    }

    let message = format!("the nested call failed: {}", status.message());
    let details = status.details().to_vec().into();
    Status::with_details_and_metadata(status.code(), message, details, status.metadata().clone())
}

/// Returns whether the status comes from a broken call whose request may have reached the server.
pub(super) fn may_have_run(status: &Status) -> bool {
    if status.source().is_none() {
        return TONIC_TEXTS.iter().any(|text| status.message().starts_with(text))
            || rejects_reply_encoding(status);
    }

    let verdict = successors(status.source(), |&cause| cause.source()).find_map(verdict);
    verdict.unwrap_or_else(|| has_transport_cause(status))
}

/// Returns whether the status comes from a call that lost its connection or stream, or that timed out on the
/// client.
pub(super) fn is_interrupted(status: &Status) -> bool {
    let interrupts = |cause: &(dyn Error + 'static)| {
        (cause.downcast_ref().map(is_interrupted))
            .or_else(|| cause.downcast_ref().map(NodeError::is_transient))
            .or_else(|| cause.downcast_ref().map(QuorumError::is_transient))
            // Any other cause that `verdict` recognizes is a transport failure.
            .or_else(|| verdict(cause).map(|_| true))
    };

    successors(status.source(), |&cause| cause.source())
        .find_map(interrupts)
        .unwrap_or_else(|| has_transport_cause(status))
}

/// Returns whether a tonic client created this status because it cannot decompress the reply.
///
/// A tonic server sends the same status if it cannot decompress the request, which then has not run. But a
/// status that the client has received also carries the other response headers, such as the content type.
fn rejects_reply_encoding(status: &Status) -> bool {
    let metadata = status.metadata();
    status.code() == Code::Unimplemented
        && metadata.contains_key(ACCEPTED_ENCODINGS)
        && !metadata.contains_key(CONTENT_TYPE)
}

/// Returns whether tonic can convert one of the status's source errors into a status. This is an indirect way
/// to detect hyper errors, such as a keepalive timeout, whose types this crate cannot name.
fn has_transport_cause(status: &Status) -> bool {
    Status::try_from_error(Box::new(Causes(status.clone()))).is_ok()
}

/// Returns whether a request that failed with this cause may have run, or `None` if the cause is
/// inconclusive.
fn verdict(cause: &(dyn Error + 'static)) -> Option<bool> {
    (cause.is::<ConnectError>().then_some(false))
        .or_else(|| cause.is::<Elapsed>().then_some(true))
        .or_else(|| cause.downcast_ref().map(ambiguity::call_may_have_run))
        .or_else(|| cause.downcast_ref().map(NodeError::is_ambiguous))
        .or_else(|| cause.downcast_ref().map(QuorumError::is_ambiguous))
        // A refused stream was not processed by the server (RFC 9113, 8.7).
        .or_else(|| Some(cause.downcast_ref::<h2::Error>()?.reason() != Some(h2::Reason::REFUSED_STREAM)))
        .or_else(|| is_lost_connection(cause.downcast_ref()?).then_some(true))
}

fn is_lost_connection(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | TimedOut | UnexpectedEof)
}

/// An error that has the same source chain as a status, but is not a `Status` itself.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Causes(Status);
