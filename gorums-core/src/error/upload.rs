//! The status of an upload that its caller had to abort.

use std::error::Error;
use std::sync::Arc;

use tonic::Status;

/// The source of such a status, which distinguishes it from a node's answer.
#[derive(Debug, thiserror::Error)]
#[error("the caller aborted the upload")]
struct Aborted;

/// Returns the status of an upload whose source failed, or yielded a chunk that cannot be sent.
pub(crate) fn upload_aborted(cause: &dyn Error) -> Status {
    let mut status = Status::cancelled(format!("{Aborted}: {cause}"));
    status.set_source(Arc::new(Aborted));
    status
}

pub(super) fn is_aborted(status: &Status) -> bool {
    status.source().is_some_and(<dyn Error>::is::<Aborted>)
}
