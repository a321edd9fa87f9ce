//! Builds a server from its settings, and starts it.

use std::io;
use std::sync::Arc;

use futures_util::Stream;
use tokio::net::ToSocketAddrs;

use super::ServerBuilder;
use crate::error::ServerError;
use crate::id::Initiator;
use crate::link::pool::{Pool, PoolOptions};
use crate::peer::access::Access;
use crate::peer::identity::NodeName;
use crate::server::accept::connection::Acceptor;
use crate::server::accept::incoming::{Incoming, Listener, TcpIncoming};
use crate::server::accept::listen::BoundServer;
use crate::server::handler::Methods;
use crate::server::handler::services::Services;
use crate::server::peers::numbering::NumberingCheck;
use crate::server::peers::registry::Registry;
use crate::server::peers::rejection_log::Refusals;
use crate::server::serving::{Serving, Shared};
use crate::server::tasks::Tasks;
use crate::util::sync::Mutex;

impl ServerBuilder {
    /// Binds to an address, without serving yet. With port 0, the operating system picks a free port, which
    /// [`local_addr`](BoundServer::local_addr) returns.
    ///
    /// ```
    /// # async fn run(storage: impl gorums::Service) -> Result<(), Box<dyn std::error::Error>> {
    /// let server = gorums::Server::builder().add_service(storage).bind("127.0.0.1:0").await?;
    /// println!("listening on {}", server.local_addr());
    /// server.serve().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// If the address may be a Unix socket, or have an IPv6 zone that is an interface name, use
    /// [`bind_address`](Self::bind_address).
    ///
    /// # Errors
    ///
    /// [`ServerError::Bind`] if the server cannot listen on this address, and [`ServerError::UnknownMethod`]
    /// if a setting names an unknown method.
    pub async fn bind(self, address: impl ToSocketAddrs) -> Result<BoundServer<TcpIncoming>, ServerError> {
        self.methods.check_settings()?;
        Ok(self.with_incoming(TcpIncoming::bind(address, "the given address").await?))
    }

    /// Binds to any address that a [`Configuration`](crate::Configuration) can dial, without serving yet:
    /// `host:port`, or a Unix socket as `unix:path` or `unix:///absolute/path`.
    ///
    /// ```
    /// # async fn run(storage: impl gorums::Service) -> Result<(), Box<dyn std::error::Error>> {
    /// let server = gorums::Server::builder().add_service(storage);
    /// server.bind_address("unix:///run/storage.sock").await?.serve().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The socket file stays when the server stops. The next server replaces it, unless something still
    /// listens on it.
    ///
    /// # Errors
    ///
    /// See [`bind`](Self::bind).
    pub async fn bind_address(
        self,
        address: &str,
    ) -> Result<BoundServer<impl Stream<Item = io::Result<Incoming>> + Send + Sync + use<>>, ServerError>
    {
        self.methods.check_settings()?;
        let listener = Listener::bind(address).await?;
        Ok(self.with_incoming(listener.connections))
    }

    /// Accepts connections from an existing Tokio or standard library `TcpListener`. Use this to pick a free
    /// port first, or to serve on an inherited listener.
    ///
    /// The listen backlog is raised to the operating system's limit, except on Windows, where a listener
    /// keeps the backlog that it was created with. [`bind`](Self::bind) requests the limit on every platform.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// let server = gorums::Server::builder().with_listener(listener)?;
    /// println!("listening on {}", server.local_addr());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`ServerError::Bind`] if the listener's address cannot be determined, or if you pass a standard
    /// library listener outside a Tokio runtime. [`ServerError::UnknownMethod`] if a setting names an unknown
    /// method.
    pub fn with_listener(
        self,
        listener: impl TryInto<TcpIncoming, Error = io::Error>,
    ) -> Result<BoundServer<TcpIncoming>, ServerError> {
        self.methods.check_settings()?;
        Ok(self.with_incoming(TcpIncoming::of(listener)?))
    }

    /// Accepts connections from a stream, such as a custom transport or a simulated network. See [`Incoming`]
    /// for an example.
    ///
    /// # Panics
    ///
    /// Panics if a setting names an [unknown method](ServerError::UnknownMethod).
    pub fn with_incoming<S, I>(self, incoming: S) -> BoundServer<S>
    where
        S: Stream<Item = io::Result<I>>,
        I: Into<Incoming>,
    {
        let (acceptor, methods) = self.into_bound();
        let bound = BoundServer::new(acceptor, incoming);
        bound.offer(methods);
        bound
    }

    /// Serves on an address until the process exits or the future is dropped. Dropping the future stops the
    /// server immediately.
    ///
    /// To shut down gracefully, use [`bind`](Self::bind) and keep a [handle](BoundServer::handle).
    ///
    /// ```
    /// # async fn run(storage: impl gorums::Service) -> Result<(), Box<dyn std::error::Error>> {
    /// gorums::Server::builder().add_service(storage).serve("0.0.0.0:8080").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if [`bind`](Self::bind) fails. Accept errors are logged, and do not stop the server.
    pub async fn serve(self, address: impl ToSocketAddrs) -> Result<(), ServerError> {
        self.bind(address).await?.serve().await
    }

    /// Serves on an address until `signal` resolves, then shuts down gracefully. Dropping the future stops
    /// the server immediately.
    ///
    /// # Errors
    ///
    /// Fails if [`bind`](Self::bind) fails, or if the shutdown
    /// [loses work](BoundServer::serve_with_shutdown).
    pub async fn serve_with_shutdown(
        self,
        address: impl ToSocketAddrs,
        signal: impl Future<Output = ()>,
    ) -> Result<(), ServerError> {
        self.bind(address).await?.serve_with_shutdown(signal).await
    }

    /// Serves the connections that `incoming` yields, until `incoming` and all connections have ended.
    /// Dropping the future stops the server immediately.
    ///
    /// # Errors
    ///
    /// [`ServerError::UnknownMethod`] if a setting names an unknown method. Accept errors are logged, and do
    /// not stop the server.
    pub async fn serve_with_incoming<S, I>(self, incoming: S) -> Result<(), ServerError>
    where
        S: Stream<Item = io::Result<I>>,
        I: Into<Incoming>,
    {
        self.methods.check_settings()?;
        self.with_incoming(incoming).serve().await
    }

    /// Builds the state that the server's tasks share. Returns the methods separately, because they are
    /// installed on the server later.
    pub(crate) fn into_bound(mut self) -> (Acceptor, Methods) {
        let mut methods = std::mem::take(&mut self.methods);
        methods.drops_abandoned_grpc_handlers =
            self.options.like_tonic().is_some_and(|tonic| tonic.drops_abandoned_handlers);

        let options = PoolOptions {
            drain_timeout: self.options.drain_timeout,
            transport: self.transport,
            access: Access::for_server(self.limits),
            ..PoolOptions::default()
        };
        let pool = Pool::new(Initiator::Server, options);
        let services = Services::of_server(self.transport);

        #[cfg(feature = "reflection")]
        self.grpc.add_reflection();
        #[cfg(feature = "health")]
        self.grpc.add_health(&services, pool.closing());

        let name =
            NodeName { node: self.node_id.or(self.membership.own), cluster: *self.cluster_id.borrow() };
        let shared = Shared {
            registry: Registry::new(pool.clone(), self.membership, name),
            pool,
            options: self.options,
            tasks: Tasks::default(),
            lasting_tasks: self.options.like_tonic().map(|_| Tasks::default()),
            fences: Arc::default(),
            security: self.security,
            refusals: Refusals::default(),
            numbering: NumberingCheck::default(),
            changing_committee: Mutex::default(),
            is_aborted: false.into(),
        };

        let server = Serving {
            shared: Arc::new(shared),
            services,
            hooks: self.hooks,
            cluster_id: self.cluster_id,
            #[cfg(feature = "metrics-0-25")]
            metrics: self.metrics,
        };

        let acceptor = Acceptor {
            server: Arc::new(server),
            #[cfg(feature = "grpc")]
            grpc: self.grpc,
        };
        (acceptor, methods)
    }
}
