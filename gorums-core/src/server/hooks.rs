//! Hooks that decide who may connect.

use std::fmt;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::id::NodeId;
use crate::server::handler::replier::panic_text;
use crate::server::peers::registry::ClientClaim;
use crate::transport::PeerCertificates;
use crate::util::debug::metadata_keys;

/// A client's request to open a stream, passed to
/// [`ServerBuilder::on_connect`](crate::ServerBuilder::on_connect) hooks.
///
/// ```
/// use gorums::{ConnectRequest, Server, Status};
///
/// async fn only_this_host(client: ConnectRequest) -> Result<(), Status> {
///     match client.peer_addr() {
///         Some(address) if address.ip().is_loopback() => Ok(()),
///         _ => Err(Status::permission_denied("only from this host")),
///     }
/// }
///
/// let server = Server::builder().on_connect(only_this_host);
/// ```
#[derive(Clone)]
pub struct ConnectRequest {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) metadata: MetadataMap,
    pub(crate) claim: ClientClaim,
    pub(crate) certificates: Option<PeerCertificates>,
    #[cfg(feature = "grpc")]
    pub(crate) grpc_path: Option<Arc<str>>,
    /// Wrapped in `AssertUnwindSafe`, because applications may rely on `ConnectRequest` being unwind safe.
    #[cfg(feature = "_mount")]
    pub(crate) extensions: Arc<AssertUnwindSafe<http::Extensions>>,
}

impl_debug! {
    ConnectRequest, |request| address = request.address, metadata = metadata_keys(&request.metadata),
    claim = request.claim, certificates = request.certificates
}

impl ConnectRequest {
    /// Returns the client's network address, or `None` if the transport has no addresses.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the client's connection metadata.
    pub fn metadata(&self) -> &MetadataMap {
        &self.metadata
    }

    /// Returns the node id the client claims. Returns `None` if it claims none, or if it claims a non-member
    /// id and its certificate names no node.
    ///
    /// With mutual TLS, a claim to be a member has been checked against the client's certificate. Without it,
    /// the id is unverified.
    pub fn claimed_id(&self) -> Option<NodeId> {
        match self.claim {
            ClientClaim::Peer(id) => Some(id),
            ClientClaim::Plain | ClientClaim::Anonymous => None,
        }
    }

    /// Returns the client's certificates, or `None` without mutual TLS.
    pub fn peer_certificates(&self) -> Option<&PeerCertificates> {
        self.certificates.as_ref()
    }

    /// Returns the path of a [plain gRPC](crate::ServerBuilder::add_grpc_service) call, such as
    /// `/grpc.health.v1.Health/Check`, or `None` for a node stream.
    #[cfg(feature = "grpc")]
    pub fn grpc_path(&self) -> Option<&str> {
        self.grpc_path.as_deref()
    }

    /// Returns the extensions that the host server's layers added to the stream request. Empty unless the
    /// server is [mounted](crate::ServerBuilder::mount).
    #[cfg(feature = "_mount")]
    pub fn extensions(&self) -> &http::Extensions {
        &self.extensions
    }
}

type Hook = Arc<dyn Fn(ConnectRequest) -> BoxFuture<'static, Result<(), Status>> + Send + Sync>;

/// A server's connect hooks, in the order in which they run.
#[derive(Clone, Default)]
pub(crate) struct Hooks(Vec<Hook>);

impl Hooks {
    pub(crate) fn add<Fut>(&mut self, hook: impl Fn(ConnectRequest) -> Fut + Send + Sync + 'static)
    where
        Fut: Future<Output = Result<(), Status>> + Send + 'static,
    {
        self.0.push(Arc::new(move |request| hook(request).boxed()));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs the hooks in order. Fails as soon as a hook rejects the client or panics, or when `limit`
    /// expires.
    pub(crate) async fn run(&self, request: ConnectRequest, limit: Duration) -> Result<(), Status> {
        let running = AssertUnwindSafe(async {
            for hook in &self.0 {
                hook(request.clone()).await?;
            }
            Ok::<(), Status>(())
        });

        match timeout(limit, running.catch_unwind()).await {
            // The client would mistake a rejection with the code `OK` for success.
            Ok(Ok(Err(status))) if status.code() == Code::Ok => {
                Err(Status::permission_denied(status.message()))
            }
            Ok(Ok(decision)) => decision,
            Ok(Err(panic)) => {
                tracing::error!(reason = panic_text(&*panic), "connect hook panicked");
                Err(Status::internal("the server's connect hook panicked"))
            }
            Err(_) => {
                Err(Status::unavailable(format!("the server's connect hook took longer than {limit:?}")))
            }
        }
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hooks").field(&self.0.len()).finish()
    }
}
