//! Where a peer is refused. Each node stream and each gRPC call passes through [`admit`], which has all checks in their order.
//!
//! A peer that was admitted holds a [`Permit`]. A later ban, a new committee or a lack of memory revokes that.

mod proof;

use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::metadata::MetadataMap;

use self::proof::Proof;
use crate::peer::access::{PeerId, Permit};
use crate::peer::identity::NodeName;
use crate::server::hooks::ConnectRequest;
use crate::server::peers::origin::Origin;
use crate::server::peers::registry::{Caller, ClientClaim};
use crate::server::serving::{Serving, Shared};
use crate::transport::{PeerCertificates, TransportError};
use crate::wire;

/// The longest reason that is logged, in bytes. Hooks may quote what a client has sent.
const MAX_LOGGED_REASON: usize = 1 << 10;

/// A client that was not refused.
pub(crate) struct Admitted {
    /// Its claim, as far as that is believed.
    pub(crate) claim: ClientClaim,
    pub(crate) certificates: Option<PeerCertificates>,
    pub(crate) permit: Arc<Permit>,
    /// Who has opened the main stream, if this stream is for another order key.
    pub(crate) main: Option<Caller>,
}

/// Admits a node stream, or with a `grpc_path`, a call of a gRPC service. Logs a refusal.
///
/// # Cancel safety
///
/// The server keeps nothing of a client whose future is dropped.
pub(crate) async fn admit(
    server: &Serving,
    headers: &HeaderMap,
    origin: &Origin,
    grpc_path: Option<&str>,
) -> Result<Admitted, Status> {
    let checks = async {
        let is_stream = grpc_path.is_none();
        // 1. The stream of an order key needs its main stream. A client may lack that because it was shut out. Then it
        //    should learn so, and lose its connection.
        let explain = |error| authenticate(server, ClientClaim::Plain, origin).err().unwrap_or(error);
        let main =
            if is_stream { main_stream(server, headers, origin).await.map_err(explain)? } else { None };
        // 2. Its key or certificate, then its ban, the committee, and its limit of connections.
        let claim = main.as_ref().map_or_else(|| ClientClaim::of(headers), |main| main.claim);
        let client = authenticate(server, claim, origin)?;
        // 3. A gRPC call counts as a request. Those on a stream are counted one by one, in `dispatch/metered.rs`.
        if !is_stream && client.permit.is_metered() {
            client.permit.admit_request(0, Instant::now())?;
        }
        // 4. The hooks of the user.
        if !server.hooks.is_empty() {
            let request = ConnectRequest {
                address: origin.address,
                metadata: MetadataMap::from_headers(headers.clone()),
                claim: client.claim,
                certificates: client.certificates.clone(),
                #[cfg(feature = "grpc")]
                grpc_path: grpc_path.map(Arc::from),
                #[cfg(feature = "_mount")]
                extensions: Arc::new(std::panic::AssertUnwindSafe(origin.extensions.clone())),
            };
            tokio::select! {
                biased;
                reason = client.permit.revoked() => {
                    if !is_stream {
                        origin.hang_up();
                    }
                    return Err(reason);
                }
                // Boxed, so that the future of a call without hooks stays small.
                verdict = Box::pin(server.hooks.ask(request, server.options.handshake_timeout)) => verdict?,
            }
        }
        // 5. The client has to mean this server. This comes last, so that only admitted clients learn who it is.
        let expected = if is_stream { NodeName::read(headers) } else { NodeName::default() };
        server
            .registry
            .check(expected, client.claim)
            .map_err(|wrong| Status::failed_precondition(wrong.0))?;
        Ok(Admitted { main: main.filter(|main| main.claim == client.claim), ..client })
    };
    checks.await.inspect_err(|status: &Status| {
        let reason = wire::shorten(status.message(), MAX_LOGGED_REASON);
        server.refusals.log(origin.address, &format_args!("{:?}: {reason}", status.code()));
    })
}

/// Logs it as a refusal if a stream has ended because its data cannot be read. A Go client never shows the status that says so.
pub(crate) fn log_if_unreadable(server: &Shared, address: Option<SocketAddr>, error: &TransportError) {
    if matches!(error, TransportError::Compression(_) | TransportError::Frame(_) | TransportError::Message(_))
    {
        server.refusals.log(address, &wire::shorten(&error.to_string(), MAX_LOGGED_REASON));
    }
}

async fn main_stream(
    server: &Shared,
    headers: &HeaderMap,
    origin: &Origin,
) -> Result<Option<Caller>, Status> {
    let main = match (headers.get(wire::MAIN_STREAM), origin.first_caller()) {
        (Some(name), _) => name.to_str().ok().and_then(|name| server.fences.caller(name)),
        (None, Some(first)) if headers.contains_key(wire::ORDER_KEY) && !origin.is_pinned => {
            timeout(server.options.handshake_timeout, first.wait()).await.ok().cloned()
        }
        (None, _) => return Ok(None),
    };
    let lacks =
        "this server does not have the client's main stream; does one address lead to several servers?";
    main.map(Some).ok_or_else(|| Status::failed_precondition(lacks))
}

/// Finds out which peer a client is, and gets a permit from that peer's [account](crate::peer::access).
fn authenticate(server: &Shared, claim: ClientClaim, origin: &Origin) -> Result<Admitted, Status> {
    let Proof { claim, certificates, pin } = Proof::of(server, claim, origin)?;
    let named = certificates.as_ref().map(PeerCertificates::node_ids).unwrap_or_default();
    // A node must not escape its ban or its limits by making no claim, or by claiming an id that is no member's.
    let (node, aliases) = match claim {
        ClientClaim::Peer(id) if server.registry.is_member(id) => (Some(id), &[][..]),
        ClientClaim::Peer(id) => (Some(id), named),
        ClientClaim::Plain | ClientClaim::Anonymous => {
            (named.iter().find(|id| server.registry.is_member(**id)).or(named.first()).copied(), named)
        }
    };
    let peer = node.map_or_else(|| PeerId::of_client(origin.address), PeerId::Node);
    let permit = server.pool.options().access.admit_stream(peer, aliases, origin.connection, pin);
    Ok(Admitted { claim, certificates, permit: permit.inspect_err(|_| origin.hang_up())?, main: None })
}
