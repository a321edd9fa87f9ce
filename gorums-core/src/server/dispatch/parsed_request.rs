//! A local or remote request, in the form needed to start its handler.

use tokio::time::Instant;

use crate::codec::payload::Payload;
use crate::id::MessageId;
use crate::server::handler::active::Metadata;
use crate::wire::Message;

pub(super) struct ParsedRequest<'a> {
    pub(super) id: MessageId,
    pub(super) method: &'a [u8],
    pub(super) payload: Payload,
    /// The encoded size in bytes.
    pub(super) size: usize,
    pub(super) received: Instant,
    pub(super) deadline: Option<Instant>,
    pub(super) metadata: Metadata,
}

impl<'a> ParsedRequest<'a> {
    #[inline(always)]
    pub(super) fn from_message(message: &Message<'a>, received: Instant, deadline: Option<Instant>) -> Self {
        Self {
            id: MessageId::from_wire(message.id()),
            method: message.method_bytes(),
            size: message.size(),
            received,
            deadline,
            metadata: message.with_metadata().map_or(Metadata::None, Metadata::Encoded),
            payload: Payload::Encoded(message.payload()),
        }
    }
}
