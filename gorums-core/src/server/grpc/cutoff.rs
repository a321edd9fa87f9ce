//! Ends a gRPC call early: at its deadline, or when its client's permit is revoked.

use http::HeaderMap;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::wire;

/// Returns the call's deadline, based on its `grpc-timeout` header.
pub(super) fn deadline(headers: &HeaderMap, arrived: Instant) -> Result<Option<Instant>, Status> {
    let Some(text) = headers.get(&wire::header::TIMEOUT) else { return Ok(None) };
    let timeout = wire::parse_timeout(text.as_bytes()).ok_or_else(|| {
        Status::internal(format!(
            "the grpc-timeout {text:?} is malformed; send up to 8 digits and a unit, as in 500m"
        ))
    })?;
    Ok(arrived.checked_add(timeout))
}

/// Waits for `future`, or returns `None` if the deadline passes first.
pub(super) async fn until<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}

pub(super) fn deadline_passed() -> Status {
    Status::deadline_exceeded("the deadline expired on the server")
}

/// Returns the status for a call whose client's permit was revoked. The handler may have run, so the status
/// code must not imply that the call was rejected.
pub(super) fn permit_revoked(reason: &Status) -> Status {
    Status::cancelled(reason.message())
}
