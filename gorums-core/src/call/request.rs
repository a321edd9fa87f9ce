//! The requests of one call: what they have in common, how each is made, and how it is offered to its node.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use tonic::Code;
use tonic::metadata::MetadataMap;

use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind, never_sent};
use crate::id::MessageId;
use crate::link::calls::options::CallOptions;
use crate::link::ids::Place;
use crate::link::node::Node;
use crate::link::queue::{Awaits, Body, LocalRequest, Outgoing, Overflow};
use crate::method::Method;
use crate::wire;

/// The method name and send options that all requests of a call share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Template {
    pub(super) method: &'static str,
    pub(crate) idempotent: bool,
    pub(super) overflow: Overflow,
    pub(super) wait_for_ready: bool,
}

impl Template {
    /// Collects the settings that all requests of a call share. A call that `is_sent_eagerly` might never be awaited, so
    /// a full queue fails it instead of making it wait.
    #[inline]
    pub(super) fn new<Req, Resp>(
        method: &Method<Req, Resp>,
        options: &CallOptions,
        is_sent_eagerly: bool,
    ) -> Self {
        let overflow = match options.overflow.filter(|_| method.call_type().is_one_way()) {
            None | Some(Overflow::Wait) if is_sent_eagerly => Overflow::Fail,
            overflow => overflow.unwrap_or_default(),
        };
        let wait_for_ready = options.wait_for_ready.unwrap_or_default();
        Self { method: method.name(), idempotent: method.is_idempotent(), overflow, wait_for_ready }
    }

    #[inline]
    pub(crate) fn build_request(
        &self,
        id: MessageId,
        body: Body,
        awaits: Awaits,
        timing: Timing,
    ) -> Outgoing {
        Outgoing {
            deadline: timing.deadline,
            overflow: self.overflow,
            may_resend: self.idempotent,
            wait_for_ready: self.wait_for_ready,
            ..Outgoing::new(id, body, awaits)
        }
    }

    #[inline]
    pub(crate) fn envelope_outline<'a>(
        &self,
        id: MessageId,
        timing: Timing,
        metadata: Option<&'a MetadataMap>,
    ) -> wire::Outline<'a> {
        wire::Outline::request(id.to_wire(), self.method, timing.timeout, metadata)
    }

    /// Builds the body of a request to a node in this process. `len` is the size that the request would have if it were
    /// encoded.
    #[inline]
    pub(crate) fn local_body(
        &self,
        payload: Payload,
        timing: Timing,
        metadata: Option<&MetadataMap>,
        len: usize,
    ) -> Body {
        let metadata = metadata.cloned().map(Arc::new);
        Body::Local(Box::new(LocalRequest {
            method: self.method,
            payload,
            deadline: timing.deadline,
            metadata,
            len,
        }))
    }
}

/// Encodes a request for a `node` in another process. `write_payload` writes the payload of `payload_len` bytes.
#[inline]
pub(super) fn encode(
    node: &Node,
    outline: &wire::Outline<'_>,
    payload_len: usize,
    write_payload: impl FnOnce(&mut BytesMut),
) -> Body {
    Body::encode(payload_len, &node.channel().pool().spare_buffers, |buf| {
        wire::encode(buf, outline, payload_len, write_payload);
    })
}

/// The deadline of a request, and the time from which its timeout is computed.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(super) deadline: Option<Instant>,
    pub(super) now: Instant,
    /// The time from `now` to `deadline`.
    pub(super) timeout: Option<Duration>,
}

impl Timing {
    pub(crate) fn new(deadline: Option<Instant>, now: Instant) -> Self {
        Self { deadline, now, timeout: deadline.map(|deadline| deadline.saturating_duration_since(now)) }
    }
}

/// Offers a request to one node. Returns its place in the queue.
#[inline(always)]
pub(super) fn offer(node: &Node, request: &mut Outgoing, now: Instant) -> Result<Option<Place>, Fault> {
    let limit = node.channel().pool().options().transport.max_message_size;
    match fault_if_too_long(request.len() - wire::PREFIX, limit) {
        Some(fault) => Err(fault),
        None => node.channel().offer(request, now).map(|()| request.place),
    }
}

/// The fault of a request of `len` bytes, if that exceeds `max_message_size`.
#[inline]
fn fault_if_too_long(len: usize, max_message_size: usize) -> Option<Fault> {
    (len > max_message_size).then(|| {
        let reason = format!(
            "a request of {len} bytes is longer than the limit of {max_message_size}: raise `max_message_size` on both ends"
        );
        Fault::unsent(NodeErrorKind::Status(never_sent(Code::OutOfRange, reason)), None)
    })
}
