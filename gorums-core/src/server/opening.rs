//! Admits or refuses a node stream, by what the stream itself carries: a proxy may put the streams of many clients on one
//! connection, and those of one client on many.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Response};
use tokio::sync::SetOnce;
use tokio::time::timeout;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::identity::NodeName;
use crate::server::connect::ConnectRequest;
use crate::server::registry::{Caller, Claim};
use crate::server::session::Peer;
use crate::server::stream::{Admitted, NodeStream};
use crate::server::{Shared, identity};
use crate::transport::{
    Duplex, Hop, LeanStream, OFFERED_FEATURES, PeerCertificates, grpc_response, write_status,
};
use crate::wire;

/// The other end of a connection: a client, or a proxy.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) address: Option<SocketAddr>,
    pub(super) certificates: Option<PeerCertificates>,
    pub(super) hop: Hop,
    /// Who opened the first stream, if no proxy is in between. Older clients do not name their main stream.
    pub(super) first: Arc<SetOnce<Caller>>,
}

/// A node stream that a client wants to open.
pub(super) struct Opening {
    pub(super) headers: HeaderMap,
    pub(super) body: RecvStream,
    pub(super) respond: SendResponse<Bytes>,
    pub(super) lean: LeanStream,
    pub(super) origin: Origin,
}

impl Opening {
    /// Returns the stream; `None` if it was refused or is gone.
    pub(super) async fn admit(mut self, server: &Shared) -> Option<NodeStream> {
        let decision = tokio::select! {
            biased;
            decision = decide(server, &self.headers, &self.origin) => decision,
            _ = poll_fn(|cx| self.respond.poll_reset(cx)) => return None,
        };
        // With a status, the features tell the client that none of its requests was handled.
        let mut response = grpc_response();
        response.headers_mut().insert(wire::FEATURES, HeaderValue::from_static(OFFERED_FEATURES));
        match decision {
            Ok((claim, main)) => self.open(server, claim, main, response),
            Err(status) => {
                let reason = format!("{:?}: {}", status.code(), wire::shorten(status.message(), 1 << 10));
                server.refusals.log(self.origin.address, reason);
                write_status(&status, &self.origin.hop, response.headers_mut());
                // Fails if the client has reset the stream.
                let _ = self.respond.send_response(response, true);
                None
            }
        }
    }

    fn open(
        mut self,
        server: &Shared,
        claim: Claim,
        main: Option<Caller>,
        mut response: Response<()>,
    ) -> Option<NodeStream> {
        let Some(fence) = server.fences.enter(&self.headers) else {
            self.respond.send_reset(Reason::REFUSED_STREAM);
            return None;
        };
        let Origin { address, certificates, hop, first } = self.origin;
        // Before the response, after which the client may open further streams.
        let admitted = Admitted::new(server, fence, claim, main, address);
        if hop.is_rust_node() {
            let _ = first.set(admitted.caller().clone());
        }
        response.headers_mut().insert(wire::ACCEPTED, HeaderValue::from(1));
        server.registry.identity().write(response.headers_mut());
        let sink = self.respond.send_response(response, false).ok()?;
        let (metadata, node) = (MetadataMap::from_headers(self.headers), admitted.caller().node.clone());
        let peer = Peer { address, metadata, certificates, node };
        Some(admitted.start(server, peer, Duplex::accepted(sink, self.body, self.lean, hop)))
    }
}

/// Returns who the client is, and its main stream if this one is for another order key.
async fn decide(
    server: &Shared,
    headers: &HeaderMap,
    origin: &Origin,
) -> Result<(Claim, Option<Caller>), Status> {
    let main = main_stream(server, headers, origin).await?;
    let claim = main.as_ref().map_or_else(|| Claim::of(headers), |main| main.claim);
    let claim = identity::check(claim, origin.certificates.as_ref(), |id| server.registry.is_member(id))?;
    if !server.hooks.is_empty() {
        let request = ConnectRequest {
            address: origin.address,
            metadata: MetadataMap::from_headers(headers.clone()),
            claim,
            certificates: origin.certificates.clone(),
            #[cfg(feature = "grpc")]
            grpc_path: None,
        };
        server.hooks.ask(request, server.options.handshake_timeout).await?;
    }
    // After the hooks, so that only admitted clients learn who this server is.
    server
        .registry
        .check(NodeName::read(headers), claim)
        .map_err(|wrong| Status::failed_precondition(wrong.0))?;
    Ok((claim, main.filter(|main| main.claim == claim)))
}

async fn main_stream(
    server: &Shared,
    headers: &HeaderMap,
    origin: &Origin,
) -> Result<Option<Caller>, Status> {
    let main = match headers.get(wire::MAIN_STREAM) {
        Some(name) => name.to_str().ok().and_then(|name| server.fences.caller(name)),
        None if headers.contains_key(wire::ORDER_KEY) && origin.hop.is_rust_node() => {
            timeout(server.options.handshake_timeout, origin.first.wait()).await.ok().cloned()
        }
        None => return Ok(None),
    };
    let lacks =
        "this server does not have the client's main stream; does one address lead to several servers?";
    main.map(Some).ok_or_else(|| Status::failed_precondition(lacks))
}
