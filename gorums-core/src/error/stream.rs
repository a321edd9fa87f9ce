//! The status that a server sends when it rejects or ends an entire stream.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use tonic::Status;

use crate::util::debug::RedactedStatus;
use crate::util::one_line::OneLine;

/// Appended to a status message if the caller has renewed its metadata since it opened the stream.
pub(super) const OUTDATED: &str =
    "the node rejected an earlier token; the latest token has not been tried yet";

#[derive(Clone)]
pub(crate) struct StreamStatus {
    pub(crate) status: Status,
    /// Whether it is certain that no request on the stream was handled.
    pub(crate) is_refusal: bool,
    /// Whether the caller has renewed its metadata since it opened the stream.
    is_outdated: bool,
}

impl StreamStatus {
    pub(crate) fn new(status: Status, is_refusal: bool) -> Self {
        Self { status, is_refusal, is_outdated: false }
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// If `source` is a stream status, records whether the caller has renewed its metadata since it opened
    /// the stream.
    pub(crate) fn mark_outdated(
        source: Arc<dyn Error + Send + Sync>,
        is_outdated: bool,
    ) -> Arc<dyn Error + Send + Sync> {
        match source.downcast_ref::<Self>() {
            Some(ended) => Arc::new(Self { is_outdated, ..ended.clone() }),
            None => source,
        }
    }
}

impl fmt::Display for StreamStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.is_refusal { "refused" } else { "ended" };
        let status = &self.status;

        write!(f, "the server {verb} the node stream: {:?}: {}", status.code(), OneLine(status.message()))?;
        if self.is_outdated {
            write!(f, " ({OUTDATED})")?;
        }
        Ok(())
    }
}

impl Error for StreamStatus {}

impl_debug! {
    StreamStatus, |ended| status = RedactedStatus(&ended.status), is_refusal = ended.is_refusal,
    is_outdated = ended.is_outdated
}
