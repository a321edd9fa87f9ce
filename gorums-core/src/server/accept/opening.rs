//! Admits or refuses a node stream, by what the stream itself carries: a proxy may put the streams of many clients on one
//! connection, and those of one client on many.

use std::net::SocketAddr;
use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::request::Parts as Head;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use tokio::sync::SetOnce;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::peer::access::ConnectionId;
use crate::peer::identity::NodeName;
use crate::server::Shared;
use crate::server::accept::stream::Admitted;
use crate::server::dispatch::session::Peer;
use crate::server::peers::authenticate::{Authenticated, authenticate};
use crate::server::peers::connect::ConnectRequest;
use crate::server::peers::registry::{Caller, Claim};
use crate::transport::{Hop, PeerCertificates, announces, grpc_response, offered_features, write_status};
use crate::wire;

/// The other end of a connection: a client, or a proxy.
#[derive(Clone, Default)]
pub(crate) struct Origin {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) certificates: Option<PeerCertificates>,
    /// The client could have shown a certificate, so its claim is not believed without one.
    pub(crate) needs_proof: bool,
    /// The server has made the handshake with pinned keys, so no proxy is in between.
    pub(crate) is_pinned: bool,
    /// Absent if the host of a mounted server does not tell its connections apart.
    pub(crate) connection: Option<ConnectionId>,
    /// Cancelled to close the connection.
    pub(crate) unwelcome: CancellationToken,
    pub(crate) hop: Hop,
    /// Who opened the first stream, if no proxy is in between. Older clients do not name their main stream.
    pub(crate) first: Arc<SetOnce<Caller>>,
    /// What the layers of a host have added to the request.
    #[cfg(feature = "mount")]
    pub(crate) extensions: http::Extensions,
}

impl Origin {
    /// The token that closes the connection; `None` if a proxy may have put other clients on it.
    pub(crate) fn closer(&self) -> Option<&CancellationToken> {
        (self.is_pinned || self.hop.is_rust_node()).then_some(&self.unwelcome)
    }

    /// Closes the connection of a client that was shut out, unless others may share it.
    pub(crate) fn hang_up(&self) {
        self.closer().into_iter().for_each(CancellationToken::cancel);
    }
}

/// A node stream that was admitted, and the head of the response that says so.
pub(crate) struct Opening {
    pub(crate) admitted: Admitted,
    pub(crate) peer: Peer,
    pub(crate) response: Response<()>,
}

/// Why a stream is not served.
pub(crate) enum Refusal {
    Status(Status),
    /// The client has opened a newer stream.
    Outdated,
}

/// Admits a stream that has these headers.
///
/// # Cancel safety
///
/// The server keeps nothing of a stream until this returns.
pub(crate) async fn admit(server: &Shared, headers: HeaderMap, origin: &Origin) -> Result<Opening, Refusal> {
    let (Authenticated { claim, certificates, permit }, main) =
        decide(server, &headers, origin).await.map_err(|status| {
            let reason = format!("{:?}: {}", status.code(), wire::shorten(status.message(), 1 << 10));
            server.refusals.log(origin.address, reason);
            Refusal::Status(status)
        })?;
    let fence = server.fences.enter(&headers).ok_or(Refusal::Outdated)?;
    // Before the response, after which the client may open further streams.
    let admitted = Admitted::new(server, fence, claim, main, permit.clone(), origin);
    if origin.hop.is_rust_node() {
        let _ = origin.first.set(admitted.caller().clone());
    }
    let mut response = response(&origin.hop);
    response.headers_mut().insert(wire::ACCEPTED, HeaderValue::from(1));
    server.registry.identity().write(response.headers_mut());
    if let Some(load) = admitted.load().to_header().filter(|_| announces(&headers, wire::FEATURE_BACKLOG)) {
        response.headers_mut().insert(wire::LOAD_HEADER, load);
    }
    // The stream is accepted, because such a client may still send its messages uncompressed.
    if wire::compression(&headers).is_some() {
        response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
    }
    let peer = Peer {
        address: origin.address,
        metadata: MetadataMap::from_headers(headers),
        certificates,
        permit: Some(permit),
        node: admitted.caller().node.clone(),
        #[cfg(feature = "mount")]
        extensions: origin.extensions.clone(),
    };
    Ok(Opening { admitted, peer, response })
}

/// The whole response to a stream that is refused. Its features tell the client that none of its requests was handled.
pub(crate) fn refused(status: &Status, hop: &Hop) -> Response<()> {
    let mut response = response(hop);
    write_status(status, hop, response.headers_mut());
    response
}

fn response(hop: &Hop) -> Response<()> {
    let mut response = grpc_response();
    response.headers_mut().insert(wire::FEATURES, offered_features(hop));
    response
}

/// The answer to a request that is not for a node stream.
pub(crate) fn misdirected(head: &Head, hop: &Hop) -> Option<Response<()>> {
    let (mut response, path) = (grpc_response(), head.uri.path());
    if path == wire::NODE_STREAM && head.method != Method::POST {
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    } else if !is_grpc(head) || path != wire::NODE_STREAM && !head.headers.contains_key(CONTENT_TYPE) {
        // Other clients would take the status 200 of a gRPC error for success.
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    } else if path != wire::NODE_STREAM {
        // The answer must not reveal which services exist, because no connect hook was asked.
        let status = tonic::Status::unimplemented(format!(
            "no gRPC service for {path} here; methods of gorums services are called over the stream {}",
            wire::NODE_STREAM
        ));
        write_status(&status, hop, response.headers_mut());
    } else {
        return None;
    }
    Some(response)
}

/// Simple clients leave out the content type.
pub(crate) fn is_grpc(head: &Head) -> bool {
    let Some(kind) = head.headers.get(CONTENT_TYPE) else { return head.method == Method::POST };
    matches!(kind.as_bytes().strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// Returns who the client is, and its main stream if this one is for another order key.
async fn decide(
    server: &Shared,
    headers: &HeaderMap,
    origin: &Origin,
) -> Result<(Authenticated, Option<Caller>), Status> {
    // A client may lack its main stream because it was shut out. Then it should learn that, and lose its connection.
    let explain = |error| authenticate(server, Claim::Plain, origin).err().unwrap_or(error);
    let main = main_stream(server, headers, origin).await.map_err(explain)?;
    let claim = main.as_ref().map_or_else(|| Claim::of(headers), |main| main.claim);
    let client = authenticate(server, claim, origin)?;
    let claim = client.claim;
    if !server.hooks.is_empty() {
        let request = ConnectRequest {
            address: origin.address,
            metadata: MetadataMap::from_headers(headers.clone()),
            claim,
            certificates: client.certificates.clone(),
            #[cfg(feature = "grpc")]
            grpc_path: None,
            #[cfg(feature = "mount")]
            extensions: Arc::new(std::panic::AssertUnwindSafe(origin.extensions.clone())),
        };
        tokio::select! {
            biased;
            reason = client.permit.revoked() => return Err(reason),
            verdict = server.hooks.ask(request, server.options.handshake_timeout) => verdict?,
        }
    }
    // After the hooks, so that only admitted clients learn who this server is.
    server
        .registry
        .check(NodeName::read(headers), claim)
        .map_err(|wrong| Status::failed_precondition(wrong.0))?;
    Ok((client, main.filter(|main| main.claim == claim)))
}

async fn main_stream(
    server: &Shared,
    headers: &HeaderMap,
    origin: &Origin,
) -> Result<Option<Caller>, Status> {
    let main = match headers.get(wire::MAIN_STREAM) {
        Some(name) => name.to_str().ok().and_then(|name| server.fences.caller(name)),
        None if headers.contains_key(wire::ORDER_KEY) && origin.hop.is_rust_node() && !origin.is_pinned => {
            timeout(server.options.handshake_timeout, origin.first.wait()).await.ok().cloned()
        }
        None => return Ok(None),
    };
    let lacks =
        "this server does not have the client's main stream; does one address lead to several servers?";
    main.map(Some).ok_or_else(|| Status::failed_precondition(lacks))
}
