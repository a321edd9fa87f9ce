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
use crate::transport::TransportOptions;
use crate::wire::{self, FrameError, Message, signal};

/// The size limits for a stream's incoming messages, in bytes. On a connection that a system has dialled, its
/// server's limits apply to requests, and its configuration's limits apply to replies.
pub(in crate::link) struct SizeLimits {
    /// Longer messages are skipped without being buffered.
    pub(in crate::link) message: usize,
    pub(super) request_with_prefix: usize,
    pub(super) request_metadata: usize,
    pub(super) reply_metadata: usize,
}

impl SizeLimits {
    pub(super) fn new(own: &TransportOptions, server: Option<&TransportOptions>) -> Self {
        let server = server.unwrap_or(own);

        // A limit that the user has set on the configuration applies to everything on its connections.
        let is_default = own.max_message_size == TransportOptions::default().max_message_size;
        let message = own.max_message_size.max(if is_default { server.max_message_size } else { 0 });

        Self {
            message,
            request_with_prefix: server.max_message_size.saturating_add(wire::PREFIX),
            request_metadata: server.max_metadata_size,
            reply_metadata: own.max_metadata_size,
        }
    }
}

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
        tracing::debug!(%peer, %error, "skipped a message");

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

    /// Rejects a request that has been read, but whose length or metadata exceeds the limit.
    #[cold]
    pub(super) fn refuse_large_request(
        &mut self,
        id: MessageId,
        size: usize,
        now: Instant,
        cx: &mut Context<'_>,
    ) {
        let reason = if size > self.limits.request_with_prefix {
            let limit = self.limits.request_with_prefix - wire::PREFIX;
            FrameError::TooLong { len: size - wire::PREFIX, limit }.to_string()
        } else {
            let limit = self.limits.request_metadata;
            format!("the metadata of the request is larger than the limit of {limit} bytes")
        };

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
