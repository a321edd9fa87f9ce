//! Applies the limits of a peer to its requests.

use std::task::Context;

use tokio::time::Instant;
use tonic::Status;

use crate::id::MessageId;
use crate::link::stream::serving::{Content, Request};
use crate::peer::access::{Permit, REQUEST_OVERHEAD};
use crate::server::dispatch::Dispatcher;

impl Dispatcher {
    /// Counts a request against the limits of the peer with this permit, or fails if it exceeds them.
    pub(super) fn admit(
        &self,
        permit: &Permit,
        id: MessageId,
        size: usize,
        now: Instant,
    ) -> Result<(), Status> {
        let Some(refused) = &self.session.peer.refused else { return permit.admit_request(size, now) };
        let admitted = if refused.take_earlier(id) {
            Err(Status::resource_exhausted(
                "before a reconnect, this request was over the server's `peer_limits` or `max_peer_memory`; slow down, or raise them",
            ))
        } else {
            permit.admit_request(size, now)
        };
        admitted.inspect_err(|_| refused.record(id))
    }

    /// Answers at once, unless the peer does not read. Then the refusal waits for its turn, and uses up the peer's credit.
    #[cold]
    pub(super) fn refuse(&mut self, mut request: Request, status: Status, cx: &mut Context<'_>) {
        tracing::debug!(reason = status.message(), "refused a request");
        if self.session.is_congested() {
            request.content = Content::Refused(Box::new(status));
            self.start_or_queue(request, cx);
        } else {
            self.session.reply_status(request.id, request.content.method(), &status);
            self.waiting.record_non_request_bytes(request.size);
        }
    }

    /// Charges the waiting requests to the peer, if its memory is limited.
    #[inline]
    pub(super) fn count_waiting(&mut self) {
        if let Some(charge) = self.metering.as_mut().and_then(|metering| metering.waiting.as_mut()) {
            charge.set_bytes(self.waiting.bytes() + REQUEST_OVERHEAD * self.waiting.len());
        }
    }
}
