//! The server builder, which configures services, limits and hooks.

#[cfg(feature = "grpc")]
mod grpc;
mod start;

use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;

use crate::error::ServerError;
use crate::id::{AsNodeId, NodeId};
use crate::link::pool::drain::DrainTimeout;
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

/// Configures and starts a [`Server`](crate::Server).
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
///     .drain_timeout(Duration::from_secs(20))
///     .bind("127.0.0.1:0")
///     .await?;
/// println!("listening on {}", server.local_addr());
/// # Ok(()) }
/// ```
///
#[doc = include_str!("request_paths.md")]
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
    #[cfg(feature = "metrics-0-25")]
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
                drain_timeout: DrainTimeout::DEFAULT,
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
            #[cfg(feature = "metrics-0-25")]
            metrics: None,
            #[cfg(feature = "grpc")]
            grpc: GrpcServices::default(),
        }
    }

    /// Makes this server a member of a system, with the id `own`. `members` lists all member ids, including
    /// `own`.
    ///
    /// If the server has a [`Member`](crate::membership::Member) service, its views replace `members`.
    ///
    /// A client that connects as another member appears among the [peers](crate::ServerHandle::peers), and so
    /// does this server itself. Without TLS, the server trusts the id a client claims.
    ///
    /// # Errors
    ///
    /// [`ServerError::BadId`] if an id is outside the range 1 to 2^20 - 1, or if `own` is not one of the
    /// members.
    pub fn membership<I: AsNodeId>(
        mut self,
        own: impl AsNodeId,
        members: impl IntoIterator<Item = I>,
    ) -> Result<Self, ServerError> {
        let bad_id = |id| ServerError::BadId { id };

        let mut known = OrderedSet::default();
        for id in members {
            let id = member(id.number()).ok_or(bad_id(id.number()))?;
            known.insert(id, ());
        }

        let own = member(own.number()).filter(|id| known.contains_key(id)).ok_or(bad_id(own.number()))?;
        self.membership = Membership { own: Some(own), known };
        Ok(self)
    }

    /// Sets this node's id. The server rejects clients that expect a different node at its address.
    /// [`membership`](Self::membership) also sets the id.
    #[must_use]
    pub fn node_id(mut self, id: NodeId) -> Self {
        self.node_id = Some(id);
        self
    }

    /// Sets the cluster id. The server rejects clients that expect a different cluster at its address.
    #[must_use]
    pub fn cluster_id(self, id: ClusterId) -> Self {
        self.cluster_id_from(watch::channel(Some(id)).1)
    }

    /// Takes the [cluster id](Self::cluster_id) from a service that learns it at runtime. While the channel
    /// is open and has no id, the server accepts clients that expect any cluster.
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
    /// // `Disk` implements the `Storage` service, for which `StorageServer` was generated.
    /// let server = gorums::Server::builder().add_service(StorageServer::new(disk));
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if one of its methods has the same full name as a method that was added before.
    #[must_use]
    pub fn add_service(mut self, service: impl Service) -> Self {
        self.methods = self.methods.add_service(service);
        self
    }

    /// Adds an interceptor around the handlers of all services, including those added later and [tonic
    /// services](Interceptor#tonic-services). The first interceptor added is the outermost.
    #[must_use]
    pub fn interceptor(mut self, interceptor: impl Interceptor) -> Self {
        self.methods = self.methods.interceptor(interceptor);
        self
    }

    /// Publishes this server's metrics through the [`metrics`] crate, with `name` as the `server` label.
    ///
    /// This adds an interceptor, which measures the handlers and any interceptors added after it. Gauges are
    /// published every `interval`, and set to 0 when the server stops. The `gorums::observability` module
    /// lists the metrics; their names are stable.
    ///
    /// Install the recorder before you call this.
    #[cfg(feature = "metrics-0-25")]
    #[must_use]
    pub fn metrics(mut self, name: impl Into<String>, interval: Duration) -> Self {
        let name = name.into();
        self.metrics = Some((name.clone(), interval));
        self.interceptor(crate::MeasureHandlers::new(name))
    }

    /// Pings each client every `interval`, unless its connection is busy, and closes the connection if the
    /// client then stays silent for `timeout`. Defaults to 10 s and 3 s. A plain gRPC client gets more time
    /// while replies may still be in flight.
    #[must_use]
    pub fn keepalive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.transport.keepalive_interval = interval;
        self.transport.keepalive_timeout = timeout;
        self.options.tonic.keepalive = (interval, timeout);
        self
    }

    /// Sets the maximum size in bytes of incoming and outgoing messages. Defaults to 4 MiB.
    ///
    /// A larger request fails with `OUT_OF_RANGE`, and its handler does not run. A request over 64 times the
    /// limit terminates its stream and all calls on it. A plain gRPC call fails with `RESOURCE_EXHAUSTED`
    /// instead.
    #[must_use]
    pub fn max_message_size(mut self, bytes: usize) -> Self {
        self.transport.max_message_size = bytes;
        self.options.tonic.max_reply_size = bytes;
        self
    }

    /// Sets the maximum size in bytes of incoming metadata. Defaults to 16 KiB. A request over the limit
    /// fails with `OUT_OF_RANGE`, or with `RESOURCE_EXHAUSTED` if it is a plain gRPC call.
    ///
    /// The limit applies to connection metadata and to each request's metadata. The size includes names,
    /// values, and 32 bytes per entry, as for HTTP/2 headers.
    #[must_use]
    pub fn max_metadata_size(mut self, bytes: usize) -> Self {
        self.transport.max_metadata_size = bytes;
        self
    }

    /// Limits how many handlers of a method run concurrently, across all clients. `method` is the full name,
    /// such as `storage.Storage.Write`; an unknown name is an [error](ServerError::UnknownMethod) at startup.
    /// By default there is no limit.
    ///
    /// Use this instead of a semaphore in the handler. Excess requests queue in arrival order, and are
    /// dropped if they are cancelled or expire while queued, so the server wastes no work on them.
    ///
    /// A queued request for a `concurrent` or `parallel` method releases its turn, so later requests from its
    /// sender may start first. A queued request for any other method keeps its turn. A handler counts towards
    /// the limit until it returns, even while it awaits a call. If members call this method on one another,
    /// use a separate [order key](crate::CallOptions::order_key) for the calls its handlers make. Otherwise,
    /// those calls can queue behind a request that is waiting for them.
    ///
    /// ```
    /// // More than four concurrent writers would not improve disk throughput.
    /// let server = gorums::Server::builder().max_concurrent_handlers("storage.Storage.Write", 4);
    /// ```
    #[must_use]
    pub fn max_concurrent_handlers(mut self, method: impl Into<String>, handlers: usize) -> Self {
        self.methods = self.methods.max_concurrent_handlers(method, handlers);
        self
    }

    /// Sets how long a request for `method` should take at this node, including its time in queues. Admission
    /// control uses this target in place of any longer timeout: once many requests miss it, callers reject
    /// enough calls to keep the others within it. A request that misses the target still runs.
    ///
    /// By default, a method has no target, and its queue may grow as far as the calls' timeouts allow. The
    /// nodes send the target to their callers, which add the round-trip time and need no setting of their
    /// own. If the nodes' targets differ, the longest applies.
    ///
    /// The minimum is 1 ms. Choose at least the largest of these:
    ///
    /// | lower bound | with a lower target |
    /// |---|---|
    /// | three times the handler's usual duration | the queue is too short to keep the workers busy |
    /// | the duration of the method's slow requests, including the calls that their handlers make | slow requests look like a queue, and goodput falls by up to half |
    /// | twice the round-trip time to the callers | the nodes' reports arrive too late, and goodput falls by up to half |
    /// | the time needed to drain the bursts that you want to accept | part of a burst is rejected, although its calls would meet their timeout |
    ///
    /// A request that misses the target and then fails with an error that is not
    /// [permanent](crate::ErrorClass::Permanent) does not start an overload, because the node may just be broken.
    /// If your handler has a timeout of its own that is above the target, an overload in which every request hits
    /// that timeout goes unnoticed. Let [`max_concurrent_handlers`](Self::max_concurrent_handlers) do the queueing
    /// instead.
    ///
    /// Do not set a target for long polls. A target is also no help against callers that admission control
    /// never rejects, such as Go and gRPC clients: if they fill the queue, all other calls are rejected.
    ///
    /// `method` is the full name of a method with one request and one reply, because other calls are never
    /// rejected. Any other name is an [error](ServerError::UnknownMethod) at startup.
    ///
    /// ```
    /// # use std::time::Duration;
    /// // A write takes about 20 ms.
    /// let target = Duration::from_millis(60);
    /// let server = gorums::Server::builder().latency_target("storage.Storage.Write", target);
    /// ```
    #[must_use]
    pub fn latency_target(mut self, method: impl Into<String>, target: Duration) -> Self {
        self.methods = self.methods.latency_target(method, target);
        self
    }

    /// Sets whether to drop a handler when its deadline passes or its caller cancels or disconnects, as tonic
    /// does. By default, the handler is only [notified](crate::ServerContext::cancelled); if it never
    /// returns, it holds its turn and its concurrency slot forever.
    ///
    /// Enable this only if handlers can safely stop at any `await`, and
    /// [detach](crate::ServerContext::detach) work that must finish. An [interceptor](crate::Interceptor) is
    /// dropped only if it has not yet called `next.run`. Interceptors that wrap a dropped handler or
    /// interceptor receive an error and run to completion, so put a timeout on anything they await after
    /// `next.run`. One-way handlers are never dropped, and idempotent handlers survive a disconnect unless
    /// they stream replies.
    #[must_use]
    pub fn drop_abandoned_handlers(mut self, enabled: bool) -> Self {
        self.methods = self.methods.drop_abandoned_handlers(enabled);
        self.options.tonic.drops_abandoned_handlers = enabled;
        self
    }

    /// Sets the maximum number of concurrent requests per stream. The default is 1,024, and the minimum is 1.
    ///
    /// Streaming calls and uploads count for as long as they run. Excess requests are queued; if one expires
    /// in the queue, its error names this limit. Once queued requests fill the window (4 to 32 MiB), the
    /// client stops sending requests.
    ///
    /// Go clients cannot cancel streaming calls. If such calls use more than half of this limit while
    /// requests are waiting for a slot, the oldest end with an error once they have run for 5 s.
    #[must_use]
    pub fn max_concurrent_requests(mut self, requests: usize) -> Self {
        self.transport.max_concurrent_requests = requests.max(1);
        self.options.tonic.max_concurrent_requests = requests.max(1);
        self
    }

    /// Sets the maximum number of concurrent streams per connection. A gorums client uses one per [order
    /// key](crate::CallOptions::order_key), and each plain gRPC call (`grpc` feature) uses one. The default
    /// is 16, or 1,024 if the server has plain gRPC services or sets `plain_grpc`. With
    /// `plain_grpc_like_tonic`, it is 65,536.
    #[must_use]
    pub fn max_streams(mut self, streams: u32) -> Self {
        self.options.max_streams = Some(streams);
        self
    }

    /// Sets whether Rust clients may exchange messages with this server in *lean frames*. Enabled by default.
    ///
    /// Lean frames are an HTTP/2 extension that the two ends negotiate when they connect. Clients in other
    /// languages, and clients behind an HTTP/2 proxy, always get plain gRPC.
    ///
    /// Turn them off to inspect traffic with a tool such as Wireshark. This costs some CPU time, and stops
    /// flow-control windows from growing, which can cut the throughput of a fast, high-latency link to less
    /// than a third.
    #[must_use]
    pub fn lean_frames(mut self, enabled: bool) -> Self {
        self.transport.lean_frames = enabled;
        self
    }

    /// Sets the maximum number of open connections. Defaults to 16,384. Additional clients wait until a
    /// connection closes.
    #[must_use]
    pub fn max_connections(mut self, connections: usize) -> Self {
        self.options.max_connections = connections;
        self
    }

    /// Limits the requests, bytes and connections of each peer. In a [`System`](crate::System), the rate
    /// limits also cover traffic a member sends over the connection this node opened.
    #[must_use]
    pub fn peer_limits(mut self, limits: PeerLimits) -> Self {
        self.limits.per_peer = limits;
        self
    }

    /// Limits the total memory used by all peers' messages, in bytes. There is no limit by default. This
    /// counts requests from arrival until their handlers return, unread uploads, and unsent replies, by their
    /// encoded size.
    ///
    /// A peer may hold only as much memory as remains free, which caps it at half the limit. Beyond that, its
    /// requests fail with `RESOURCE_EXHAUSTED`, and their handlers do not run. If replies or partial messages
    /// use up the rest, the largest consumer is disconnected. Leave headroom: each stream counts as 32 KiB,
    /// an upload may run 16 MiB ahead of its handler, and a message occupies up to twice its size while
    /// `bytes_per_second` throttles it.
    #[must_use]
    pub fn max_peer_memory(mut self, bytes: usize) -> Self {
        self.limits.memory = Some(bytes);
        self
    }

    /// Sets the combined timeout for a new connection's TLS and HTTP/2 handshakes. Defaults to 5 s.
    ///
    /// The same duration separately limits each of these waits on a new stream:
    ///
    /// - The [connect hooks](Self::on_connect). If they take longer, the stream is rejected.
    /// - The wait for the client's previous stream to drain. If it takes longer, the server ends that stream.
    /// - An order key's wait for the main stream on the same connection. If that stream is not accepted in
    ///   time, the order key's stream is rejected.
    #[must_use]
    pub fn handshake_timeout(mut self, timeout: Duration) -> Self {
        self.options.handshake_timeout = timeout;
        self
    }

    /// Sets how long a connection may stay open without a stream. Defaults to 5 s, or to no limit with
    /// `plain_grpc_like_tonic`. A gorums client always keeps a stream open.
    ///
    /// A server with gRPC services first sends GOAWAY, and then allows the same time again for the client to
    /// close.
    #[must_use]
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.options.idle_timeout = timeout;
        self.options.tonic.idle_timeout = timeout;
        self
    }

    /// Encrypts all connections. If `tls` has a client CA, only clients with a certificate from that CA can
    /// connect.
    #[cfg(feature = "_tls")]
    #[must_use]
    pub fn tls(mut self, tls: crate::ServerTls) -> Self {
        self.security = ServerSecurity::Tls(tls);
        self
    }

    /// With [pinned keys](crate::ServerTls::pinned), also admits clients that present no key or an unpinned
    /// key. They are never members, and are rejected if they claim a node id. A [hook](Self::on_connect) can
    /// inspect their keys.
    #[cfg(feature = "_tls")]
    #[must_use]
    pub fn allow_anonymous_clients(mut self) -> Self {
        self.options.allows_anonymous_clients = true;
        self
    }

    /// Lets peers act as members over TLS without proving their ids. The server believes a client that has no
    /// certificate, and its [`System`](crate::System) accepts a server whose certificate names no node. Use
    /// this only if something else checks the ids, such as a [hook](Self::on_connect) or a layer in the host
    /// server. Has no effect with pinned keys.
    #[cfg(feature = "_tls")]
    #[must_use]
    pub fn trust_claimed_ids(mut self) -> Self {
        self.options.trusts_claimed_ids = true;
        self
    }

    /// Adds a hook that decides whether a client may connect.
    ///
    /// The server calls the hook for each stream (one per client and order key) before handling any request
    /// on it. If the hook returns an error, the client receives that status, fails its calls with
    /// `Unavailable`, and reconnects with backoff.
    ///
    /// Hooks run in the order they were added, and all must accept the client. The [handshake
    /// timeout](Self::handshake_timeout) limits their total running time. Without hooks, there is no
    /// overhead.
    ///
    /// Reject a bad token with `Unauthenticated` or `PermissionDenied`. These codes tell the client that the
    /// token itself is at fault, so after a renewal it avoids sending calls with that token to other nodes.
    /// Use `Unavailable` only if the hook cannot check any token.
    ///
    /// Hooks also run for each plain gRPC call (`grpc` feature). This includes Kubernetes probes, which
    /// send no metadata. Use `ConnectRequest::grpc_path` to identify these calls.
    ///
    /// # Cancel safety
    ///
    /// The hook's future is dropped if the client cancels or the timeout expires.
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

    /// Sets how long shutdown waits for running handlers and unsent replies. The default is 5 s, as for a
    /// call.
    ///
    /// By default, shutdown waits only 1 s for a streaming call with a longer timeout or none, and for a
    /// silent client with no work left. A timeout that you set here applies to these too.
    #[must_use]
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.options.drain_timeout = DrainTimeout::exactly(timeout);
        self.options.tonic.drain_timeout = timeout;
        self
    }
}
