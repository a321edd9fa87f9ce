//! Builds the status that a handler returns to forward a failure to its own caller.

use bytes::Bytes;
use prost::Message;
use tonic::Status;

use crate::error::{NodeError, QuorumError, ambiguity};
use crate::id::AsNodeId;
use crate::wire::{Any, ErrorInfo, RpcStatus};

/// The type URL prefix of the details that a member attaches when it rejects a call.
const MEMBERSHIP_TYPES: &str = "type.googleapis.com/gorums.Membership.";

impl NodeError {
    /// Returns the node's original status for a handler to forward, including its code, message, details and
    /// metadata. In contrast, `?` keeps only the code and generates a new message.
    ///
    /// If this error [is ambiguous](Self::is_ambiguous), so is the error that the handler's caller sees.
    /// Details added by gorums are removed, because they apply only to the nested call. An error without a
    /// status is converted as with `?`.
    ///
    /// Ambiguity is encoded in the status details. If you set your own details, they are left unchanged, and
    /// a `gorums-ambiguous` metadata entry is added instead.
    ///
    /// ```
    /// # use gorums::{NodeError, Rpc, Status};
    /// # trait Log { fn append(&self, _: u64) -> Rpc<u64, ()>; }
    /// # async fn handler(leader: impl Log, entry: u64) -> Result<(), Status> {
    /// leader.append(entry).await.map_err(NodeError::into_forwarded_status)
    /// # }
    /// ```
    pub fn into_forwarded_status(self) -> Status {
        match self.status() {
            Some(status) => forwarded(status, self.is_ambiguous()),
            None => self.into(),
        }
    }
}

impl QuorumError {
    /// Returns the status from `node`, like [`NodeError::into_forwarded_status`]. It is ambiguous if the
    /// request may have taken effect on any node. If that node has no status, the error is converted as with
    /// `?`.
    pub fn into_forwarded_status(self, node: impl AsNodeId) -> Status {
        let id = node.number();
        match self.nodes().iter().find(|error| error.node().get() == id).and_then(NodeError::status) {
            Some(status) => forwarded(status, self.is_ambiguous()),
            None => self.into(),
        }
    }
}

fn forwarded(status: &Status, may_have_run: bool) -> Status {
    let details = without_own_details(status.details());
    let metadata = status.metadata().clone();
    let status = Status::with_details_and_metadata(status.code(), status.message(), details, metadata);
    if may_have_run { ambiguity::mark_ambiguous(status) } else { status }
}

fn without_own_details(details: &[u8]) -> Bytes {
    let mut rpc_status = RpcStatus::decode(details).unwrap_or_default();
    if !rpc_status.details.iter().any(is_own) {
        return Bytes::copy_from_slice(details);
    }

    rpc_status.details.retain(|detail| !is_own(detail));
    rpc_status.tonic_details()
}

fn is_own(detail: &Bytes) -> bool {
    ErrorInfo::reason(detail).is_some()
        || Any::decode(detail.clone()).is_ok_and(|any| any.type_url.starts_with(MEMBERSHIP_TYPES))
}
