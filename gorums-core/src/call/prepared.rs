//! The encoded requests of a call that asks some nodes later, or more than once.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::call::flight::{Flight, Places};
use crate::call::request::{CallRequests, Override, Template, Timing, offer};
use crate::codec::MessageError;
use crate::codec::message::AnyMessage;
use crate::codec::payload::Payload;
use crate::error::Fault;
use crate::link::ids::Target;

pub(super) struct PreparedRequests {
    template: Template,
    metadata: Option<Arc<MetadataMap>>,
    shared_request: Result<Prepared, Fault>,
    /// Each target's request, if interceptors changed it. Empty if the call has no interceptors.
    overrides: Vec<Option<Result<Prepared, Fault>>>,
}

/// What happens to a request if its node is down.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum IfDown {
    /// Follows the call's `wait_for_ready` option.
    AsConfigured,
    Fail,
}

/// An encoded request. The envelope is added on every send, because it contains the remaining timeout.
struct Prepared {
    encoded: Bytes,
    /// The unencoded request, kept only if the call includes the local node.
    local_payload: Option<Payload>,
    /// Overrides the call's metadata.
    metadata: Option<Box<MetadataMap>>,
}

impl PreparedRequests {
    /// Encodes the requests for all nodes. `has_local` is set if the call includes the local node.
    pub(super) fn new(
        template: Template,
        requests: &CallRequests<'_>,
        metadata: Option<Arc<MetadataMap>>,
        has_local: bool,
    ) -> Self {
        let prepare = |node_override: Option<&Override>| {
            let (message, metadata) = requests.for_node(node_override, None)?;
            let encoded = message.writable().map_err(|error| template.encoding_fault(error))?.into_bytes();
            let local_payload = has_local.then(|| message.copy());
            Ok(Prepared { encoded, local_payload, metadata: metadata.cloned().map(Box::new) })
        };

        let shared_request = prepare(None);
        let mut overrides = Vec::with_capacity(requests.overrides.len());
        for node_override in &requests.overrides {
            overrides.push((!node_override.is_unchanged()).then(|| prepare(Some(node_override))));
        }
        Self { template, metadata, shared_request, overrides }
    }

    pub(super) fn template(&self) -> &Template {
        &self.template
    }

    /// Returns a node's request, or the fault that explains why it has none.
    fn request_for(&self, target: Target) -> &Result<Prepared, Fault> {
        self.overrides.get(target.index()).and_then(Option::as_ref).unwrap_or(&self.shared_request)
    }

    /// Returns whether there is a request to send to this node.
    pub(super) fn has_request_for(&self, target: Target) -> bool {
        self.request_for(target).is_ok()
    }

    /// Queues a request that was held back for a later stage or a retry. Does nothing if it is no longer held
    /// back.
    pub(super) fn offer_held_request(
        &self,
        flight: &mut Flight,
        target: Target,
        if_down: IfDown,
        now: Instant,
    ) {
        if flight.with_entry(|entry| entry.release_held_request(target, now)) == Some(true) {
            tracing::debug!(
                node = %flight.node(target).id(),
                method = flight.method,
                "sending a held-back request to the node"
            );
            self.offer(flight, target, if_down, now);
        }
    }

    /// Offers a node its request, with the remaining timeout. If the node has no request, the call fails on
    /// that node.
    pub(super) fn offer(&self, flight: &mut Flight, target: Target, if_down: IfDown, now: Instant) {
        let Some(id) = flight.id() else { return };
        let node = flight.node(target);

        let built = self.request_for(target).as_ref().map_err(Fault::clone).and_then(|request| {
            let metadata = request.metadata.as_deref().or(self.metadata.as_deref());
            let timing = Timing::new(flight.deadline(), now);
            self.template.build_request(id, node, (request, metadata), flight.kind.awaits(), timing)
        });
        let mut request = match built {
            Ok(request) => request,
            Err(fault) => return node.channel().fail(id, fault),
        };

        request.wait_for_ready &= if_down == IfDown::AsConfigured;
        if let Err(fault) = offer(node, &mut request, now) {
            node.channel().fail(id, fault);
        }

        if flight.queue_places.is_empty() {
            flight.queue_places = Places::from_elem(None, flight.node_count());
        }
        flight.queue_places[target.index()] = request.place;
        request.body.recycle();
    }
}

impl AnyMessage for Prepared {
    fn local_len(&self) -> Result<usize, MessageError> {
        Ok(self.encoded.len())
    }

    fn measure(&self) -> Option<usize> {
        Some(self.encoded.len())
    }

    fn encode_unmeasured(&self) -> Result<Bytes, MessageError> {
        Ok(self.encoded.clone())
    }

    fn write_measured(&self, buf: &mut BytesMut) {
        buf.extend_from_slice(&self.encoded);
    }

    fn copy(&self) -> Payload {
        self.local_payload.clone().unwrap_or_else(|| Payload::Encoded(self.encoded.clone()))
    }
}
