//! The builder of a server: its services, limits and hooks.

#[cfg(feature = "grpc")]
mod grpc;
mod start;

use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;

use crate::error::ServerError;
use crate::id::{AsNodeId, NodeId};
use crate::peer::access::{Limits, PeerLimits};
use crate::peer::identity::ClusterId;
#[cfg(feature = "grpc")]
use crate::server::grpc::GrpcServices;
use crate::server::handler::interceptor::Interceptor;
use crate::server::handler::{Methods, Service};
use crate::server::hooks::{ConnectRequest, Hooks};
use crate::server::peers::registry::{Membership, member};
use crate::server::serving::{ServerOptions, TonicOptions};
use crate::transport::{ServerSecurity, TransportOptions};
use crate::util::ordered::OrderedSet;

/// Sets the services and options of a [`Server`](crate::Server), and starts it.
///
/// ```
/// # use gorums::{Methods, Service};
/// # struct Storage;
/// # impl Service for Storage { const NAME: &'static str = "Storage"; fn register(self, _: &mut Methods) {} }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ServerError> {
/// use std::time::Duration;
///
/// use gorums::Server;
///
/// let server = Server::builder()
///     .add_service(Storage)
///     .max_message_size(16 << 20)
///     .drain_timeout(Duration::from_secs(5))
///     .bind("127.0.0.1:0")
///     .await?;
/// println!("listening on {}", server.local_addr());
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct ServerBuilder {
    pub(crate) methods: Methods,
    pub(crate) transport: TransportOptions,
    pub(crate) options: ServerOptions,
    pub(crate) limits: Limits,
    pub(crate) membership: Membership,
    pub(crate) node_id: Option<NodeId>,
    pub(crate) cluster_id: watch::Receiver<Option<ClusterId>>,
    pub(crate) security: ServerSecurity,
    pub(crate) hooks: Hooks,
    #[cfg(feature = "_metrics")]
    pub(crate) metrics: Option<(String, Duration)>,
    #[cfg(feature = "grpc")]
    pub(crate) grpc: GrpcServices,
}

impl ServerBuilder {
    pub(crate) fn new() -> Self {
        Self {
            methods: Methods::default(),
            transport: TransportOptions::default(),
            options: ServerOptions {
                handshake_timeout: Duration::from_secs(5),
                idle_timeout: Duration::from_secs(5),
                drain_timeout: Duration::from_secs(1),
                max_streams: None,
                max_connections: 16_384,
                trusts_claimed_ids: false,
                #[cfg(feature = "_tls")]
                allows_anonymous_clients: false,
                is_like_tonic: false,
                tonic: TonicOptions::default(),
            },
            limits: Limits::default(),
            membership: Membership::default(),
            node_id: None,
            cluster_id: watch::channel(None).1,
            security: ServerSecurity::default(),
            hooks: Hooks::default(),
            #[cfg(feature = "_metrics")]
            metrics: None,
            #[cfg(feature = "grpc")]
            grpc: GrpcServices::default(),
        }
    }

    /// Makes this server a member of a system: it is node `own`, and `members` are the ids of all members, including its own.
    ///
    /// If the server has a [`Member`](crate::membership::Member) service, its views replace `members`.
    ///
    /// A client that connects as another member appears among the [peers](crate::ServerHandle::peers), and so
    /// does this server itself. Without mutual TLS, the server believes the id that a client gives.
    ///
    /// # Errors
    ///
    /// [`ServerError::BadId`] if an id is not from 1 to 2^20 - 1, or if `own` is not one of the members.
    pub fn membership<I: AsNodeId>(
        mut self,
        own: impl AsNodeId,
        members: impl IntoIterator<Item = I>,
    ) -> Result<Self, ServerError> {
        let bad = |id| ServerError::BadId { id };
        let mut known = OrderedSet::default();
        for id in members {
            known.insert(member(id.number()).ok_or(bad(id.number()))?, ());
        }
        let own = member(own.number()).filter(|id| known.contains_key(id)).ok_or(bad(own.number()))?;
        self.membership = Membership { own: Some(own), known };
        Ok(self)
    }

    /// Sets the id of this node. The server refuses clients that expect another node at its address.
    /// [`membership`](Self::membership) sets the id, too.
    #[must_use]
    pub fn node_id(mut self, id: NodeId) -> Self {
        self.node_id = Some(id);
        self
    }

    /// Sets the id of this node's cluster. The server refuses clients that expect another cluster at its address.
    #[must_use]
    pub fn cluster_id(self, id: ClusterId) -> Self {
        self.cluster_id_from(watch::channel(Some(id)).1)
    }

    /// Takes the [cluster id](Self::cluster_id) from a service that learns it while the server runs.
    #[must_use]
    pub fn cluster_id_from(mut self, id: watch::Receiver<Option<ClusterId>>) -> Self {
        self.cluster_id = id;
        self
    }

    /// Adds a service.
    ///
    /// ```
    /// # struct Disk;
    /// # struct StorageServer;
    /// # impl StorageServer { fn new(_: Disk) -> Self { Self } }
    /// # impl gorums::Service for StorageServer { const NAME: &'static str = "Storage"; fn register(self, _: &mut gorums::Methods) {} }
    /// # async fn run(disk: Disk) -> Result<(), Box<dyn std::error::Error>> {
    /// // `Disk` implements the service `Storage`, for which `StorageServer` was generated.
    /// let server = gorums::Server::builder().add_service(StorageServer::new(disk));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn add_service(mut self, service: impl Service) -> Self {
        self.methods = self.methods.add_service(service);
        self
    }

    /// Adds an interceptor around the handlers of all services, including services that are added later. The
    /// first interceptor added is the outermost.
    #[must_use]
    pub fn interceptor(mut self, interceptor: impl Interceptor) -> Self {
        self.methods = self.methods.interceptor(interceptor);
        self
    }

    /// Publishes metrics of this server through the crate [`metrics`], with `name` as the label `server`.
    ///
    /// This adds an interceptor, which measures the handlers and the interceptors that are added after it.
    /// Gauges are published every `interval`, and set to 0 when the server ends. The guide lists the metrics
    /// under "Observability"; their names are stable.
    ///
    /// Install the recorder before you call this.
    #[cfg(feature = "_metrics")]
    #[must_use]
    pub fn metrics(mut self, name: impl Into<String>, interval: Duration) -> Self {
        let name = name.into();
        self.metrics = Some((name.clone(), interval));
        self.interceptor(crate::MeasureHandlers::new(name))
    }

    /// Pings each client every `interval`, unless its connection is busy, and closes the connection if the client then
    /// shows no sign of life within `timeout`. 10 s and 3 s by default. An ordinary gRPC client gets more time while replies may
    /// still be on their way to it.
    #[must_use]
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.transport.keepalive_interval = interval;
        self.transport.keepalive_timeout = timeout;
        self.options.tonic.keepalive = (interval, timeout);
        self
    }

    /// Sets the longest message that the server accepts or sends, in bytes; 4 MiB by default.
    ///
    /// A longer request fails with `OUT_OF_RANGE`, and its handler does not run. A request that is more than 64
    /// times as long as the limit ends its stream, and all calls on it. A plain gRPC call fails with `RESOURCE_EXHAUSTED` instead.
    #[must_use]
    pub fn max_message_size(mut self, bytes: usize) -> Self {
        self.transport.max_message_size = bytes;
        self.options.tonic.max_reply_size = bytes;
        self
    }

    /// Sets the largest metadata that the server accepts, in bytes; 16 KiB by default. A request with more
    /// fails with `OUT_OF_RANGE`, or with `RESOURCE_EXHAUSTED` if it is a plain gRPC call.
    ///
    /// The limit applies to the metadata of a connection, and to that of each request. The size includes names, values,
    /// and 32 bytes for each entry, as for HTTP/2 headers.
    #[must_use]
    pub fn max_metadata_size(mut self, bytes: usize) -> Self {
        self.transport.max_metadata_size = bytes;
        self
    }

    /// Limits how many handlers of a method run at once, across all clients. `method` is the full name, such as
    /// `storage.Storage.Write`; a name that the server does not offer is logged as a warning. By default there is no limit.
    ///
    /// Use this instead of a semaphore in the handler. Further requests wait in the order of their arrival, and are dropped if
    /// they are cancelled or expire meanwhile. So the server does no work that nobody waits for.
    ///
    /// A request of a `concurrent` or `parallel` method releases its turn while it waits, so later requests of its sender may start
    /// first. A request of any other method keeps its turn. A handler counts until it returns, also while it waits for a call.
    /// So if members call this method on one another, give the calls that its handlers make an
    /// [order key](crate::CallOptions::order_key) of their own. Otherwise, they can wait behind a request that waits for them.
    ///
    /// ```
    /// // The disk gains nothing from more than four writers.
    /// let server = gorums::Server::builder().max_concurrent_handlers("storage.Storage.Write", 4);
    /// ```
    #[must_use]
    pub fn max_concurrent_handlers(mut self, method: impl Into<String>, handlers: usize) -> Self {
        self.methods = self.methods.max_concurrent_handlers(method, handlers);
        self
    }

    /// Sets whether a handler is dropped when its deadline passes, or its caller cancels or disconnects, as tonic does. By default, it
    /// is only [told](crate::ServerContext::cancelled), and one that never returns keeps its turn and its place for good.
    ///
    /// Turn this on only if handlers may stop at any `await`, and [detach](crate::ServerContext::detach) work that has to finish.
    /// An [interceptor](crate::Interceptor) is dropped only before it has called `next.run`. The interceptors around a dropped handler or
    /// interceptor get an error, and finish, so put a timeout on what they wait for after `next.run`.
    /// One-way handlers are never dropped, and a disconnect does not drop those of idempotent methods.
    #[must_use]
    pub fn drop_abandoned_handlers(mut self, enabled: bool) -> Self {
        self.methods = self.methods.drop_abandoned_handlers(enabled);
        self.options.tonic.drops_abandoned_handlers = enabled;
        self
    }

    /// Sets how many requests of one stream may be in progress at the same time: 1,024 by default, and at
    /// least 1.
    ///
    /// Streaming calls and uploads count for as long as they run. Further requests wait; if their deadline passes
    /// meanwhile, the error names this limit. When they fill the window (4 to 32 MiB), the client sends no more of them.
    ///
    /// A Go client cannot cancel its streaming calls. If they take over half of this limit while requests wait for it, the oldest
    /// end with an error, once they have run for 5 s.
    #[must_use]
    pub fn max_concurrent_requests(mut self, requests: usize) -> Self {
        self.transport.max_concurrent_requests = requests.max(1);
        self.options.tonic.max_concurrent_requests = requests.max(1);
        self
    }

    /// Sets how many streams one connection may have at the same time. A gorums client uses one for each
    /// [order key](crate::CallOptions::order_key), and each call of an ordinary gRPC service (feature `grpc`) uses one.
    /// The default is 16, or 1,024 if the server has such services or sets `plain_grpc`. With `plain_grpc_like_tonic`, it is 65,536.
    #[must_use]
    pub fn max_streams(mut self, streams: u32) -> Self {
        self.options.max_streams = Some(streams);
        self
    }

    /// Sets whether Rust clients may exchange messages with this server in *lean frames*; they may by default.
    ///
    /// Lean frames extend HTTP/2, and take less time than its own. Both ends agree on them when they connect. Clients in other
    /// languages, and clients behind an HTTP/2 proxy, always get plain gRPC. Turn them off to read the traffic with a tool
    /// such as Wireshark.
    #[must_use]
    pub fn lean_frames(mut self, enabled: bool) -> Self {
        self.transport.lean_frames = enabled;
        self
    }

    /// Sets how many connections may be open at the same time; 16,384 by default. Further clients wait until a
    /// connection closes.
    #[must_use]
    pub fn max_connections(mut self, connections: usize) -> Self {
        self.options.max_connections = connections;
        self
    }

    /// Limits the requests, bytes and connections of each peer. In a [`System`](crate::System), the rates also cover what a
    /// member sends over the connection that this one has opened.
    #[must_use]
    pub fn peer_limits(mut self, limits: PeerLimits) -> Self {
        self.limits.per_peer = limits;
        self
    }

    /// Limits the memory for the messages of all peers together, in bytes; there is no limit by default. This counts requests
    /// from their arrival until their handlers return, unread uploads, and unsent replies, by their encoded size.
    ///
    /// A peer may hold as much as is still free, so at most half. Its further requests fail with `RESOURCE_EXHAUSTED`, and their
    /// handlers do not run. If replies or incomplete messages use up the rest, the peer that holds the most is disconnected.
    /// So leave room: each stream counts 32 KiB, and an upload may be 16 MiB ahead of its handler.
    #[must_use]
    pub fn max_peer_memory(mut self, bytes: usize) -> Self {
        self.limits.memory = Some(bytes);
        self
    }

    /// Sets how long the handshakes of a new connection may take, for TLS and HTTP/2 together; 5 s by default.
    /// The [connect hooks](Self::on_connect) have the same time in addition.
    #[must_use]
    pub fn handshake_timeout(mut self, timeout: Duration) -> Self {
        self.options.handshake_timeout = timeout;
        self
    }

    /// Sets how long a connection may stay open without a stream; 5 s by default. The connection of a gorums
    /// client has a stream all the time.
    #[must_use]
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.options.idle_timeout = timeout;
        self.options.tonic.idle_timeout = timeout;
        self
    }

    /// Encrypts all connections. If `tls` has a CA for clients, only clients with a certificate of that CA can
    /// connect.
    #[cfg(feature = "_tls")]
    #[must_use]
    pub fn tls(mut self, tls: crate::ServerTls) -> Self {
        self.security = ServerSecurity::Tls(tls);
        self
    }

    /// With [pinned keys](crate::ServerTls::pinned), also admits clients that show no key, or one that is not pinned. They are
    /// never members, and are refused if they claim a node id. A [hook](Self::on_connect) can look at their keys.
    #[cfg(feature = "_tls")]
    #[must_use]
    pub fn allow_anonymous_clients(mut self) -> Self {
        self.options.allows_anonymous_clients = true;
        self
    }

    /// Believes the node id that a client without a certificate claims, although it came over the TLS of a host or of your
    /// own rustls settings. Use this only if a layer of the host, or a [hook](Self::on_connect), checks the claim. It has no
    /// effect with pinned keys.
    #[cfg(feature = "_tls")]
    #[must_use]
    pub fn trust_claimed_ids(mut self) -> Self {
        self.options.trusts_claimed_ids = true;
        self
    }

    /// Adds a hook that decides whether a client may connect.
    ///
    /// The server calls the hook for each stream, one for each order key of a client, before it handles any request on it. If
    /// the hook returns an error, the client gets this status: its calls fail as `Unavailable`, and it tries
    /// again with growing pauses.
    ///
    /// If there are several hooks, they are called in the order in which they were added, and all have to
    /// agree. The [handshake timeout](Self::handshake_timeout) limits the time that they take together. Without
    /// a hook, connecting costs nothing extra.
    ///
    /// The hooks are also called for each call of an ordinary gRPC service (feature `grpc`), such as the probes
    /// of Kubernetes, which send no metadata. `ConnectRequest::grpc_path` tells those calls apart.
    ///
    /// # Cancel safety
    ///
    /// The future of the hook is dropped when the client cancels, or when the time limit has passed.
    ///
    /// ```
    /// # use gorums::{Server, Status};
    /// let server = Server::builder().on_connect(|client| async move {
    ///     match client.metadata().get("tenant") {
    ///         Some(tenant) if tenant == "a" => Ok(()),
    ///         _ => Err(Status::permission_denied("not one of our tenants")),
    ///     }
    /// });
    /// ```
    #[must_use]
    pub fn on_connect<Fut>(mut self, hook: impl Fn(ConnectRequest) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = Result<(), Status>> + Send + 'static,
    {
        self.hooks.add(hook);
        self
    }

    /// Sets how long a shutdown waits for running handlers, and for replies that are not written yet; 1 s by
    /// default.
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.options.drain_timeout = timeout;
        self.options.tonic.drain_timeout = timeout;
        self
    }
}
