//! Mounts a gorums server inside a host HTTP server, which accepts the connections and forwards requests to
//! it.

use std::convert::Infallible;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use http::request::Parts;
use http::{Extensions, Method, Request, Response};
use tokio::runtime::Handle;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use crate::error::ServerError;
use crate::id::NodeId;
use crate::peer::access::ConnectionId;
use crate::server::accept::opening;
use crate::server::accept::stream::NodeStream;
use crate::server::grpc::{GrpcPeer, PlainGrpc};
use crate::server::handler::Service;
use crate::server::peers::origin::Origin;
use crate::server::refusal;
use crate::server::serving::Serving;
use crate::server::tasks::Counted;
use crate::server::{BoundServer, Incoming, ServerBuilder, ServerHandle};
use crate::transport::{Duplex, PeerCertificates, tls};
use crate::wire;

/// A gorums server as a tower service, for mounting in a tonic or axum server. Clones refer to the same
/// server, which shuts down when the last one is dropped.
///
/// ```no_run
/// # async fn run(storage: impl gorums::codegen::Service) -> Result<(), Box<dyn std::error::Error>> {
/// # let signal = async {};
/// let mounted = gorums::Server::builder().add_service(storage).mount()?;
/// let node = mounted.handle();
/// let (stop_host, host_signal) = tokio::sync::oneshot::channel();
/// let host = tonic::transport::Server::builder()
///     .add_service(mounted)
///     .serve_with_shutdown("127.0.0.1:8080".parse()?, async { _ = host_signal.await });
/// let shutdown = async {
///     signal.await;
///     node.shutdown().await; // closes the streams the host server is waiting for
///     _ = stop_host.send(());
///     // Without this bound, a silent client would keep the host server waiting forever.
///     tokio::time::sleep(std::time::Duration::from_secs(2)).await;
/// };
/// tokio::select! {
///     result = host => result?,
///     () = shutdown => eprintln!("some clients have not closed their connections"),
/// }
/// # Ok(()) }
/// ```
///
/// The host server's layers see one long-lived request per client and order key, not individual calls. A
/// client's address and certificates come from tonic, unless a layer has added a [`GrpcPeer`] to the request.
/// If a layer adds other values, such as the authenticated user, read them from `ctx.connection_extensions()`
/// in a handler, or `ConnectRequest::extensions()` in a connect hook.
///
/// # Host server settings
///
/// The host server owns the connections, so configure these there:
///
/// - **Flow-control windows.** By default, all streams on a connection share 1 MiB, which allows only 7 MB/s
///   at a round-trip time of 150 ms. For distant clients, set the stream window (`initial_stream_window_size`
///   in tonic) to at least your target throughput times the round-trip time. Keep the connection window
///   larger than that, so that one full stream does not block the others.
/// - **Keepalive.** Without pings, the host server cannot detect a dead client. `peers()` and `clients()`
///   then keep listing that client until a new connection from it replaces the old one.
#[derive(Clone)]
pub struct MountedServer {
    handle: ServerHandle,
    server: Weak<Serving>,
    plain: Option<Arc<PlainGrpc>>,
    /// Stops the server when dropped. `None` if a `System` controls the server's lifetime.
    _stop: Option<Arc<DropGuard>>,
}

impl MountedServer {
    /// The request path used by all gorums clients. Pass it to `axum::Router::route_service`.
    pub const PATH: &'static str = wire::NODE_STREAM;

    pub(crate) fn new<S>(bound: &BoundServer<S>, stop: Option<DropGuard>) -> Self {
        Self {
            handle: bound.handle(),
            server: Arc::downgrade(&bound.acceptor.server),
            plain: bound.acceptor.grpc.plain.clone(),
            _stop: stop.map(Arc::new),
        }
    }

    /// Returns a handle for shutting down the server and listing its peers and clients.
    pub fn handle(&self) -> ServerHandle {
        self.handle.clone()
    }

    /// Exposes this server under the name of service `S`, such as `StorageServer<Disk>`. tonic routes by
    /// name, so add one to the host server for each service that should accept [plain
    /// gRPC](ServerBuilder::plain_grpc).
    pub fn plain_service<S: Service>(&self) -> PlainService<S> {
        PlainService(self.clone(), PhantomData)
    }

    /// Responds to a request from the host server. This function is not generic, so it is compiled in this
    /// crate, where its callees can be inlined.
    #[inline(never)]
    fn answer(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let mounted = self.clone();
        let (mut head, body) = request.into_parts();

        Box::pin(async move {
            let mut origin = origin(std::mem::take(&mut head.extensions));
            let server = mounted.server.upgrade();

            if let Some(plain) = &mounted.plain
                && head.uri.path() != wire::NODE_STREAM
                && head.method == Method::POST
                && opening::is_grpc(&head)
            {
                return Ok(plain.answer_mounted(server, &mut head, body, &mut origin).await);
            }

            let opened = Box::pin(open(server, head, body, origin)).await;
            Ok(opened.unwrap_or_else(|refusal| refusal.map(|()| Body::empty())))
        })
    }
}

impl NamedService for MountedServer {
    const NAME: &'static str = "stream.Gorums";
}

impl<B> tower_service::Service<Request<B>> for MountedServer
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.answer(request.map(Body::new))
    }
}

impl_debug! { MountedServer }

/// A tonic service that exposes the gorums service `S`. Created by [`MountedServer::plain_service`].
pub struct PlainService<S>(MountedServer, PhantomData<fn() -> S>);

impl<S> Clone for PlainService<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<S: Service> NamedService for PlainService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> tower_service::Service<Request<B>> for PlainService<S>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.0.call(request)
    }
}

impl_debug! { PlainService<S> }

/// Starts a node stream, or returns the response that rejects it.
async fn open(
    server: Option<Arc<Serving>>,
    head: Parts,
    body: Body,
    origin: Origin,
) -> Result<Response<Body>, Response<()>> {
    const SHUTTING_DOWN: &str = "the node is shutting down";

    if let Some(response) = opening::misdirected(&head, &origin.hop) {
        return Err(response);
    }

    let unavailable = |reason| opening::refused(&Status::unavailable(reason), &origin.hop);
    let server = server.ok_or_else(|| unavailable(SHUTTING_DOWN))?;
    let admitting =
        server.pool.closing().run_until_cancelled(refusal::admit(&server, &head.headers, &origin, None));
    let admitted = admitting.await.ok_or_else(|| unavailable(SHUTTING_DOWN))?;
    let client = admitted.map_err(|status| opening::refused(&status, &origin.hop))?;
    let fence = server
        .fences
        .enter(&head.headers)
        .ok_or_else(|| unavailable("the client has opened a newer stream"))?;

    let (duplex, body) = Duplex::mounted(body);
    let mut response = Response::default();
    let Ok(stream) = NodeStream::open(&server, client, fence, head.headers, &origin, |accepted| {
        response = accepted;
        Ok::<_, Infallible>(duplex)
    });

    let shared = server.shared.clone();
    server.tasks.spawn(Counted::Stream, Box::pin(async move { stream.run(&shared).await }));
    Ok(response.map(|()| Body::new(body)))
}

impl GrpcPeer {
    /// Describes a client to a [`MountedServer`] whose host server is not tonic. Add it to the request
    /// extensions.
    pub fn new(address: Option<SocketAddr>) -> Self {
        Self { address, certificates: None }
    }

    /// Adds the client's DER certificate chain, leaf first. gorums trusts it, so the host server must have
    /// verified it.
    #[must_use]
    pub fn with_certificates(mut self, chain: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let chain: Vec<_> =
            chain.into_iter().map(|der| CertificateDer::from(der.as_ref().to_vec())).collect();
        self.certificates = Some(tls::shown(&chain));
        self
    }

    /// Declares that the host server has authenticated the client as `node`; `None` means the client is not a
    /// node. This overrides the names in previously added certificates, but not pinned keys.
    #[must_use]
    pub fn verified_as(mut self, node: Option<NodeId>) -> Self {
        let identified = self.certificates.map(|certificates| certificates.identified(node));
        self.certificates = identified.or_else(|| Some(PeerCertificates::verified(node)));
        self
    }
}

/// Builds a client's [`Origin`] from the extensions that the host server added to its request.
fn origin(extensions: Extensions) -> Origin {
    let over_tcp = extensions.get::<TlsConnectInfo<TcpConnectInfo>>();
    // `Some` if the host server used TLS, over any transport that tonic supports.
    let session = over_tcp
        .map(TlsConnectInfo::peer_certs)
        .or_else(|| extensions.get().map(TlsConnectInfo::<()>::peer_certs));
    #[cfg(unix)]
    let session = session.or_else(|| {
        extensions.get().map(TlsConnectInfo::<tonic::transport::server::UdsConnectInfo>::peer_certs)
    });
    let needs_proof = session.is_some();

    let tcp = over_tcp.map(TlsConnectInfo::get_ref).or_else(|| extensions.get());
    let GrpcPeer { address, certificates } = extensions.get().cloned().unwrap_or_else(|| GrpcPeer {
        address: tcp.and_then(TcpConnectInfo::remote_addr),
        certificates: session.flatten().map(|chain| tls::shown(&chain)),
    });

    let connection = address.map(ConnectionId::Hosted);
    Origin { address, certificates, needs_proof, connection, extensions, ..Origin::default() }
}

impl ServerBuilder {
    /// Starts the server without a listener, as a service for a tonic or axum server.
    ///
    /// The host server owns and configures the connections, so [`keepalive`](Self::keepalive),
    /// [`max_streams`](Self::max_streams), [`max_connections`](Self::max_connections),
    /// [`idle_timeout`](Self::idle_timeout) and [`lean_frames`](Self::lean_frames) have no effect.
    ///
    /// # Errors
    ///
    /// [`ServerError::Mount`] if called outside a Tokio runtime, or if this builder has plain gRPC services
    /// or TLS other than pinned keys. With pinned keys, the host server performs the handshakes using
    /// [`PrivateKey::tls_incoming`](crate::PrivateKey::tls_incoming).
    ///
    /// [`ServerError::UnknownMethod`] if a setting names an unknown method.
    pub fn mount(self) -> Result<MountedServer, ServerError> {
        self.methods.check_settings()?;
        let runtime = self.check_mount()?;
        let bound = self.with_incoming(stream::pending::<io::Result<Incoming>>());
        let stop = CancellationToken::new();
        let mounted = MountedServer::new(&bound, Some(stop.clone().drop_guard()));
        crate::util::task::spawn_on(&runtime, Box::pin(bound.run_until(stop.cancelled_owned())));
        Ok(mounted)
    }

    /// Rejects options that a mounted server cannot safely ignore. Returns the runtime on which the server
    /// will run.
    pub(crate) fn check_mount(&self) -> Result<Handle, ServerError> {
        let refused = |reason| ServerError::Mount { reason };
        if !self.security.is_plain() && self.security.pins().is_none() {
            return Err(refused(
                "`tls` is set, but a mounted server does not accept connections itself; set up TLS on the \
                 host server",
            ));
        }
        if !self.grpc.is_empty() {
            return Err(refused(
                "a mounted server cannot serve gRPC services, health checks or reflection; add these to the \
                 host server instead",
            ));
        }

        Handle::try_current().map_err(|_| refused("there is no Tokio runtime; call this from async code"))
    }
}
