//! The encoded requests of a call that asks some nodes later, or more than once.

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::call::flight::Flight;
use crate::call::request::{Template, Timing, encode, offer};
use crate::codec::payload::Payload;
use crate::error::Fault;
use crate::link::ids::Target;

pub(super) struct PreparedRequests {
    pub(super) template: Template,
    pub(super) metadata: Option<Box<MetadataMap>>,
    pub(super) shared_request: Result<Prepared, Fault>,
    /// For each target, the request that interceptors have made for it, if any. Empty if the call has no interceptors.
    pub(super) overrides: Vec<Option<Result<Prepared, Fault>>>,
}

/// An encoded request. The envelope is added at each send, because it contains the remaining timeout.
pub(super) struct Prepared {
    pub(super) encoded: Bytes,
    /// The unencoded request, kept only if one of the nodes is in this process.
    pub(super) local_payload: Option<Payload>,
    /// Replaces the metadata of the call.
    pub(super) metadata: Option<Box<MetadataMap>>,
}

impl PreparedRequests {
    /// The request for a node, or why there is none.
    fn request_for(&self, target: Target) -> &Result<Prepared, Fault> {
        self.overrides.get(target.index()).and_then(Option::as_ref).unwrap_or(&self.shared_request)
    }

    /// Whether there is a request that can be sent to a node.
    pub(super) fn has_request_for(&self, target: Target) -> bool {
        self.request_for(target).is_ok()
    }

    /// Queues a request that was held back for a later stage or a retry. Does nothing if it is no longer held back.
    pub(super) fn offer_held_request(&self, flight: &mut Flight, target: Target, now: Instant) {
        if flight.with_entry(|entry| entry.release_held_request(target, now)) == Some(true) {
            tracing::debug!(node = %flight.node(target).id(), method = flight.method, "call asks a node that it held back");
            self.offer(flight, target, now);
        }
    }

    /// Offers a node its request, with the remaining timeout. If the node has no request, the call fails at that node.
    pub(super) fn offer(&self, flight: &mut Flight, target: Target, now: Instant) {
        let (Some(id), node) = (flight.id(), flight.node(target)) else { return };
        let Prepared { encoded, local_payload: local, metadata } = match self.request_for(target) {
            Ok(request) => request,
            Err(fault) => return node.channel().fail(id, fault.clone()),
        };
        let (timing, metadata) =
            (Timing::new(flight.deadline(), now), metadata.as_deref().or(self.metadata.as_deref()));
        let outline = self.template.envelope_outline(id, timing, metadata);
        let body = if let Some(payload) = local.as_ref().filter(|_| node.channel().is_local()) {
            self.template.local_body(payload.clone(), timing, metadata, outline.encoded_len(encoded.len()))
        } else {
            encode(node, &outline, encoded.len(), |buf: &mut BytesMut| buf.extend_from_slice(encoded))
        };
        let mut request = self.template.build_request(id, body, flight.kind.awaits(), timing);
        if let Err(fault) = offer(node, &mut request, now) {
            node.channel().fail(id, fault);
        }
        flight.queue_places.resize(flight.node_count(), None);
        flight.queue_places[target.index()] = request.place;
    }
}
