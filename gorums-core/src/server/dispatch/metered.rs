//! Applies a peer's limits to its requests.

use std::sync::Arc;

use tokio::time::Instant;
use tonic::Status;

use crate::id::MessageId;
use crate::peer::access::{Charge, MemoryHolder, Permit};
use crate::server::session::Session;

pub(super) struct Metering {
    permit: Arc<Permit>,
    /// The memory charged for waiting requests, if the peer's memory is limited.
    pub(super) waiting: Option<Charge>,
}

impl Metering {
    /// Creates the metering state for a session. Returns `None` if its peer has no limits.
    pub(super) fn of(session: &Session) -> Option<Box<Self>> {
        let permit = session.peer.permit.clone().filter(|permit| permit.is_metered())?;
        Some(Box::new(Self { waiting: permit.charge_memory(MemoryHolder::ByStream, 0), permit }))
    }

    /// Counts a request against the peer's limits, or fails if the request exceeds them.
    pub(super) fn admit(
        &self,
        session: &Session,
        id: MessageId,
        size: usize,
        now: Instant,
    ) -> Result<(), Status> {
        let refused = session.peer.refused.as_ref();
        let admitted = if refused.is_some_and(|refused| refused.take_earlier(id)) {
            Err(Status::resource_exhausted(
                "this request exceeded the server's `peer_limits` or `max_peer_memory` before the client \
                 reconnected; slow down, or raise the limits",
            ))
        } else {
            self.permit.admit_request(size, now)
        };

        admitted.inspect_err(|status| {
            if let Some(refused) = refused {
                refused.record(id);
            }
            tracing::debug!(reason = status.message(), "rejected a request");
        })
    }
}
