//! Recognizes the status of a call that broke on its way, such as one of a tonic client whose connection was lost.
//!
//! No server has chosen the code of such a status, so the code does not say whether the request took effect.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;

use tokio::time::error::Elapsed;
use tonic::{ConnectError, Status};

use crate::error::{NodeError, QuorumError, ambiguity};

/// How tonic begins the text of a status if a proxy has lost its server, or if a reply is too long. It marks these
/// statuses in no other way. The test `tonic_calls` fails if the wording changes.
const TONIC_TEXTS: [&str; 2] =
    ["grpc-status header missing, mapped from HTTP status code 5", "Error, decoded message length too large"];

/// Whether the status comes from a broken call whose request may have reached its server.
pub(super) fn may_have_run(status: &Status) -> bool {
    if status.source().is_none() {
        return TONIC_TEXTS.iter().any(|text| status.message().starts_with(text));
    }
    let verdict = successors(status.source(), |&cause| cause.source()).find_map(verdict);
    verdict.unwrap_or_else(|| has_transport_cause(status))
}

/// Whether the status comes from a call that has lost its connection or its stream, or has timed out in its client.
pub(super) fn is_interrupted(status: &Status) -> bool {
    let interrupts = |cause: &(dyn Error + 'static)| {
        (cause.downcast_ref().map(is_interrupted))
            .or_else(|| cause.downcast_ref().map(NodeError::is_transient))
            .or_else(|| cause.downcast_ref().map(QuorumError::is_transient))
            // All other causes that have a verdict are failures of a transport.
            .or_else(|| verdict(cause).map(|_| true))
    };
    successors(status.source(), |&cause| cause.source())
        .find_map(interrupts)
        .unwrap_or_else(|| has_transport_cause(status))
}

/// tonic recognizes the errors of hyper, such as a keepalive timeout, whose types this crate cannot name.
fn has_transport_cause(status: &Status) -> bool {
    Status::try_from_error(Box::new(Causes(status.clone()))).is_ok()
}

/// Whether a request that failed for this cause may have run. `None` if the cause does not tell.
fn verdict(cause: &(dyn Error + 'static)) -> Option<bool> {
    (cause.is::<ConnectError>().then_some(false))
        .or_else(|| cause.is::<Elapsed>().then_some(true))
        .or_else(|| cause.downcast_ref().map(ambiguity::may_have_run))
        .or_else(|| cause.downcast_ref().map(NodeError::is_ambiguous))
        .or_else(|| cause.downcast_ref().map(QuorumError::is_ambiguous))
        // A server has not processed a stream that it refuses (RFC 9113, 8.7).
        .or_else(|| Some(cause.downcast_ref::<h2::Error>()?.reason() != Some(h2::Reason::REFUSED_STREAM)))
        .or_else(|| is_lost_connection(cause.downcast_ref()?).then_some(true))
}

fn is_lost_connection(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, TimedOut, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | TimedOut | UnexpectedEof)
}

/// An error that has the causes of a status, but is no status itself.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Causes(Status);
