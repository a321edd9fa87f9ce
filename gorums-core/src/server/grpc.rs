//! Ordinary gRPC services, on the same port and the same connections as the node streams.
//!
//! A request that is not a node stream goes to the service that its path names. Each call has a task of its
//! own, which ends when the call, its connection or the server does.

mod body;
mod call;
#[cfg(feature = "health")]
mod health;
#[cfg(feature = "reflection")]
mod reflection;
mod reply;

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower_service::Service;

pub(super) use self::call::run;
#[cfg(feature = "health")]
pub use self::health::Health;
use crate::server::ServerBuilder;
use crate::transport::PeerCertificates;

/// The client that calls an ordinary gRPC service. Each request has it in its extensions.
///
/// ```
/// # use gorums_core::{GrpcPeer, Status};
/// fn handle(request: tonic::Request<()>) -> Result<tonic::Response<String>, Status> {
///     let peer = request.extensions().get::<GrpcPeer>().and_then(GrpcPeer::peer_addr);
///     Ok(tonic::Response::new(format!("{peer:?}")))
/// }
/// # handle(tonic::Request::new(())).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct GrpcPeer {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) certificates: Option<PeerCertificates>,
}

impl GrpcPeer {
    /// The network address of the client; `None` if the transport has no addresses.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The certificates of the client; `None` without mutual TLS.
    pub fn peer_certificates(&self) -> Option<&PeerCertificates> {
        self.certificates.as_ref()
    }
}

/// Starts a call of a service of any type, once the service is ready for it.
pub(super) type Route = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The gRPC services of a server, by their names.
#[derive(Default)]
pub(crate) struct GrpcServices {
    table: HashMap<&'static str, Route>,
    #[cfg(feature = "health")]
    health: Option<Health>,
    /// The descriptors that reflection shows, if it is offered.
    #[cfg(feature = "reflection")]
    descriptors: Option<Vec<Vec<u8>>>,
}

impl GrpcServices {
    pub(super) fn is_empty(&self) -> bool {
        #[cfg(feature = "health")]
        if self.health.is_some() {
            return false;
        }
        #[cfg(feature = "reflection")]
        if self.descriptors.is_some() {
            return false;
        }
        self.table.is_empty()
    }

    /// The service that a path names.
    pub(super) fn route(&self, path: &str) -> Option<Route> {
        let (service, _method) = path.strip_prefix('/')?.split_once('/')?;
        self.table.get(service).cloned()
    }
}

impl fmt::Debug for GrpcServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.table.keys()).finish()
    }
}

impl ServerBuilder {
    /// Offers an ordinary gRPC service, such as a server that tonic has generated, on the same port and the
    /// same connections as the node stream. If a service is added twice, the last one counts.
    ///
    /// Each call runs in a task of its own, and does not delay calls over a node stream; its handlers have no
    /// turns. These apply to gRPC services too:
    ///
    /// - TLS, and the [connect hooks](Self::on_connect), which are called for each call;
    /// - the limits for [streams](Self::max_streams) of a connection, [connections](Self::max_connections) and
    ///   [metadata](Self::max_metadata_size).
    ///
    /// Set the longest message and interceptors on the service itself: interceptors of this builder are for
    /// gorums services. A handler finds its caller in [`GrpcPeer`].
    ///
    /// A call ends at its deadline (the header `grpc-timeout`), when its client cancels it or is gone, and
    /// when the server has shut down. A handler that still waits is then dropped, and the body of the request
    /// ends for any task that still reads it.
    ///
    /// ```
    /// # use gorums_core::{Server, ServerBuilder};
    /// # use tonic_health::server::health_reporter;
    /// let (_, any_service) = health_reporter();
    /// let server = Server::builder().add_grpc_service(any_service);
    /// # let _: ServerBuilder = server;
    /// ```
    #[must_use]
    pub fn add_grpc_service<S, B>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
        S: NamedService + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let call = move |request| -> BoxFuture<'static, Response<Body>> {
            let mut service = service.clone();
            Box::pin(async move {
                let answered = async {
                    poll_fn(|cx| service.poll_ready(cx)).await?;
                    service.call(request).await
                };
                match answered.await {
                    Ok(response) => response.map(Body::new),
                    Err(never) => match never {},
                }
            })
        };
        self.grpc.table.insert(S::NAME, Arc::new(call));
        self
    }
}
