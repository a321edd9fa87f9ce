//! Handles messages and metadata that exceed this end's limits. They fail their own call, but leave the
//! stream running.

use std::sync::Arc;
use std::task::Context;

use tokio::time::Instant;
use tonic::Status;

use super::MessageRouter;
use crate::error::{Fault, NodeErrorKind};
use crate::id::MessageId;
use crate::link::router::serving::{Request, RequestContent};
use crate::wire::{self, FrameError, Message, signal};

/// The router's submodules all log under one target, which users may rely on in their filters.
const TRACING_TARGET: &str = "gorums_core::link::router";

impl MessageRouter {
    /// Skips a message that exceeds the size limit. This fails only the call that the message belongs to.
    #[cold]
    pub(crate) fn reject_oversized_message(
        &mut self,
        head: &[u8],
        len: usize,
        max_message_size: usize,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), FrameError> {
        let error = FrameError::TooLong { len, limit: max_message_size };
        let id = MessageId::from_wire(Message::id_from_head(head).ok_or(error)?);
        let peer = self.channel.address();
        tracing::debug!(target: TRACING_TARGET, %peer, %error, "skipped a message");

        if id.initiator() == self.local_end {
            let fault = || Fault::sent(NodeErrorKind::Decode, Some(Arc::new(error)));
            if self.channel.deliver_fault(id, "", &fault, now) {
                // Cancel the failed request, so that a node that is streaming replies stops sending them.
                self.channel.cancel(id);
            }
        } else if Message::method_from_head(head) == Some(signal::DATA.as_bytes()) {
            // The skipped message is a chunk, so fail its upload instead of leaving a gap. If the upload has
            // already ended, ignore the chunk.
            if let Some(flow) = self.outbox.flows().get(id.sequence()) {
                flow.fail(Status::data_loss(error.to_string()));
            }
        } else {
            self.credit.window.record_arrival(wire::PREFIX + len);
            self.refuse(id, error.to_string(), wire::PREFIX + head.len(), now, cx);
        }
        Ok(())
    }

    #[cold]
    pub(super) fn refuse_large_metadata(
        &mut self,
        id: MessageId,
        size: usize,
        now: Instant,
        cx: &mut Context<'_>,
    ) {
        let limit = self.max_metadata_size;
        let reason = format!("the metadata of the request is larger than the limit of {limit} bytes");
        self.credit.window.record_arrival(size);
        self.refuse(id, reason, size, now, cx);
    }

    /// Queues a rejection in place of the request, so that it is sent in the request's turn. Until then, the
    /// request adds `size` bytes to the total waiting for a handler.
    #[cold]
    fn refuse(&mut self, id: MessageId, reason: String, size: usize, now: Instant, cx: &mut Context<'_>) {
        if let Some(flow) = self.outbox.flows().get(id.sequence()) {
            // The rejected message belongs to a running flow. Fail the flow, so that an upload cannot
            // continue with a missing chunk.
            flow.fail(Status::data_loss(reason));
            return self.record_non_request_bytes(size);
        }

        let content = RequestContent::Refused(Box::new(Status::out_of_range(reason)));
        self.route_request(Request { id, content, size, received_at: now, deadline: None }, cx);
    }
}
