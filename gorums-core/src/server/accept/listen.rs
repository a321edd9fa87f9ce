//! Accepting connections, and shutting down.
//!
//! A shutdown has this order, in which each step prepares the next: stop accepting, so that no new connections
//! come; take no more requests on each stream; let running handlers finish and their
//! replies be written, within the drain timeout; drop what still runs; wait until every task has ended.

use std::convert::Infallible;
use std::future::{Future, pending};
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs, lookup_host};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::configuration::Configuration;
use crate::cooperation::cooperate;
use crate::error::ServerError;
use crate::id::NodeId;
use crate::link::channel::Channel;
use crate::peer::access::ConnectionId;
use crate::peer::identity::ClusterId;
use crate::server::accept::connection;
use crate::server::callbacks::{LOCAL, Offered};
use crate::server::handler::Methods;
#[cfg(feature = "metrics")]
use crate::server::metrics::ServerMetrics;
use crate::server::peers::registry::Group;
use crate::server::tasks::{Counted, ServerStats};
use crate::server::{Serving, Shared};
use crate::transport::{BoxedIo, Io, PeerCertificates, send_promptly};

/// Pause after a failure to accept that may be temporary, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How many connections may wait to be accepted: as many as the kernel allows, which on Linux is `net.core.somaxconn`.
/// Tokio and the standard library ask for 128, and each client beyond that would lose a second or more.
const BACKLOG: i32 = i32::MAX;

/// An accepted connection: a byte stream and, if there is one, the address at its other end.
///
/// Streams of TCP and of Unix sockets are converted to it. Wrap the streams of other networks yourself. On the client's
/// side, a [`Connector`](crate::Connector) opens these connections; its documentation has an example of both sides.
///
/// ```
/// # use gorums_core as gorums;
/// let (near, far) = tokio::io::duplex(64 << 10);
/// let connection = gorums::Incoming::new(near, None);
/// ```
pub struct Incoming {
    pub(crate) io: BoxedIo,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) verified: Option<PeerCertificates>,
}

impl Incoming {
    /// Wraps a byte stream of any kind, and the address at its other end.
    pub fn new(io: impl Io, address: Option<SocketAddr>) -> Self {
        Self { io: Box::new(io), address, verified: None }
    }

    /// Says that your transport has authenticated the client as this node, or with `None`, that it is no node. The server
    /// treats this like a certificate, and refuses a claim to be any other member. If the server has mutual TLS of its own,
    /// that decides instead.
    #[must_use]
    pub fn verified_as(self, node: Option<NodeId>) -> Self {
        Self { verified: Some(PeerCertificates::verified(node)), ..self }
    }

    /// The byte stream, for a server of another kind.
    pub fn into_io(self) -> BoxedIo {
        self.io
    }
}

impl_debug! { Incoming, |incoming| address = incoming.address }

impl From<TcpStream> for Incoming {
    fn from(stream: TcpStream) -> Self {
        let address = stream.peer_addr().ok();
        // If this fails, small packets are delayed, no more.
        let _ = send_promptly(&stream);
        Self::new(stream, address)
    }
}

#[cfg(unix)]
impl From<tokio::net::UnixStream> for Incoming {
    fn from(stream: tokio::net::UnixStream) -> Self {
        Self::new(stream, None)
    }
}

impl From<tokio::io::DuplexStream> for Incoming {
    fn from(stream: tokio::io::DuplexStream) -> Self {
        Self::new(stream, None)
    }
}

/// A stream of accepted TCP connections. Listeners of Tokio and of the standard library are converted to it.
#[derive(Debug)]
pub struct TcpIncoming {
    listener: TcpListener,
    address: SocketAddr,
}

impl TcpIncoming {
    /// Listens on an address. `given` stands for it in the error if it cannot be resolved.
    pub(crate) async fn bind(address: impl ToSocketAddrs, given: &str) -> Result<Self, ServerError> {
        let found = lookup_host(&address).await.map_err(|error| ServerError::bind(given, error))?;
        let found: Vec<_> = found.collect();
        let listener = TcpListener::bind(&found[..]).await;
        listener.and_then(Self::try_from).map_err(|error| {
            let tried: Vec<_> = found.iter().map(SocketAddr::to_string).collect();
            ServerError::bind(&tried.join(", "), error)
        })
    }

    /// Takes the connections of a listener that is bound already.
    pub(crate) fn of(listener: impl TryInto<Self, Error = io::Error>) -> Result<Self, ServerError> {
        listener.try_into().map_err(|error| ServerError::bind("the given listener", error))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl TryFrom<TcpListener> for TcpIncoming {
    type Error = io::Error;

    fn try_from(listener: TcpListener) -> io::Result<Self> {
        let address = listener.local_addr()?;
        // If this fails, the listener keeps the backlog that it has.
        let _ = SockRef::from(&listener).listen(BACKLOG);
        Ok(Self { listener, address })
    }
}

impl TryFrom<std::net::TcpListener> for TcpIncoming {
    type Error = io::Error;

    /// Fails outside of a Tokio runtime.
    fn try_from(listener: std::net::TcpListener) -> io::Result<Self> {
        // Tokio would panic.
        Handle::try_current().map_err(io::Error::other)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)?.try_into()
    }
}

impl Stream for TcpIncoming {
    type Item = io::Result<TcpStream>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.listener.poll_accept(cx).map(|accepted| Some(accepted.map(|(stream, _)| stream)))
    }
}

/// A server that is bound to an address, but does not serve yet.
///
/// ```
/// # use gorums_core as gorums;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::{Configuration, Server};
///
/// let server = Server::builder().bind("127.0.0.1:0").await?;
/// let address = server.local_addr(); // with the port that was chosen
/// tokio::spawn(server.serve());
///
/// let configuration = Configuration::builder().nodes([address]).connect().await?;
/// # Ok(()) }
/// ```
pub struct BoundServer<S = TcpIncoming> {
    pub(super) server: Arc<Serving>,
    incoming: S,
}

impl BoundServer {
    /// The address that the server listens on, with the port that was chosen.
    pub fn local_addr(&self) -> SocketAddr {
        self.incoming.address
    }
}

impl<S> BoundServer<S> {
    pub(crate) fn new(server: Arc<Serving>, incoming: S) -> Self {
        Self { server, incoming }
    }

    /// Lets the requests start that wait for the services.
    pub(crate) fn offer(&self, methods: Methods) {
        self.server.services.offer(methods.offered_by(&self.server.registry));
    }

    /// Returns a handle that can shut the server down, and find its peers and clients.
    pub fn handle(&self) -> ServerHandle {
        ServerHandle { shared: self.server.shared.clone() }
    }
}

impl<S, I> BoundServer<S>
where
    S: Stream<Item = io::Result<I>>,
    I: Into<Incoming>,
{
    /// Serves until the server is shut down with its [handle](Self::handle), or until the source of connections
    /// and all connections have ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future, or aborting its task, ends the server at once: connections are closed and running
    /// handlers are dropped.
    pub async fn serve(self) -> Result<(), ServerError> {
        self.serve_with_shutdown(pending()).await
    }

    /// Serves until `signal` resolves, then shuts down gracefully.
    ///
    /// # Cancel safety
    ///
    /// The same as for [`serve`](Self::serve).
    pub async fn serve_with_shutdown(self, signal: impl Future<Output = ()>) -> Result<(), ServerError> {
        let Self { server, incoming } = self;
        let _aborted = AbortOnDrop(&server);
        // Sets the gauges to 0 when it is dropped, here or with the future.
        #[cfg(feature = "metrics")]
        let metrics = server.metrics.as_ref().map(|(name, every)| ServerMetrics::new(name, *every));
        let publish = async {
            #[cfg(feature = "metrics")]
            if let Some(metrics) = &metrics {
                return metrics.publish(&ServerHandle { shared: server.shared.clone() }).await;
            }
            pending::<Infallible>().await
        };
        serve_itself(&server);
        tokio::select! {
            biased;
            () = server.pool.closing().cancelled() => {}
            () = signal => {}
            never = follow_cluster_id(&server) => match never {},
            never = server.pool.options().access.forget_departed_peers() => match never {},
            () = accept(&server, incoming) => {}
            never = publish => match never {},
        }
        shut_down(&server).await;
        Ok(())
    }
}

async fn follow_cluster_id(server: &Serving) -> Infallible {
    let mut ids = server.cluster_id.clone();
    while ids.changed().await.is_ok() {
        let id = *ids.borrow_and_update();
        id.inspect(|id| server.registry.set_cluster_id(*id));
    }
    pending().await
}

/// Makes a server that is a member of a system one of its own peers.
fn serve_itself(server: &Serving) {
    if let Some(id) = server.registry.own_id() {
        let channel = Channel::local(server.pool.clone(), id, LOCAL.into());
        let (services, registry) = (server.services.clone(), Some(server.registry.clone()));
        server.pool.spawn(Offered { services, registry }.serve_locally(channel.clone()));
        server.registry.add_local(channel);
    }
}

/// Accepts connections until there are no more, and then waits until they have ended. Dropping the future
/// closes the listener.
async fn accept<S, I>(server: &Arc<Serving>, incoming: S)
where
    S: Stream<Item = io::Result<I>>,
    I: Into<Incoming>,
{
    let mut incoming = pin!(incoming);
    let slots = Arc::new(Semaphore::new(server.options.max_connections.min(Semaphore::MAX_PERMITS)));
    let mut accepted = 0;
    // The semaphore is never closed.
    while let Ok(slot) = slots.clone().acquire_owned().await {
        match incoming.next().await {
            Some(Ok(io)) => {
                accepted += 1;
                let (shared, incoming, id) = (server.clone(), io.into(), ConnectionId::Own(accepted));
                let serving = async move {
                    connection::serve(shared, incoming, id).await;
                    drop(slot);
                };
                server.tasks.spawn(Counted::Connection, Box::pin(serving));
            }
            Some(Err(error)) => {
                tracing::warn!(%error, "could not accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
            None => break,
        }
    }
    server.tasks.tracker.close();
    server.tasks.tracker.wait().await;
}

impl_debug! { BoundServer<S> }

/// A handle to a server: shuts it down, and finds its peers and clients. Clones belong to the same server.
///
/// ```
/// # use gorums_core as gorums;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::Server;
///
/// let server = Server::builder().bind("127.0.0.1:0").await?;
/// let handle = server.handle();
/// let serving = tokio::spawn(server.serve());
///
/// println!("{} connections, {} clients", handle.stats().connections, handle.clients().len());
/// handle.shutdown().await; // running handlers may finish
/// serving.await??;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct ServerHandle {
    pub(crate) shared: Arc<Shared>,
}

impl ServerHandle {
    /// Sets the [cluster id](crate::ServerBuilder::cluster_id) of a server that learns it while it runs. The streams of
    /// clients that expect another cluster end.
    pub fn set_cluster_id(&self, id: ClusterId) {
        self.shared.registry.set_cluster_id(id);
    }

    /// Shuts the server down gracefully: running handlers may finish and reply within the drain timeout. When
    /// this returns, every connection is closed and every task has ended.
    ///
    /// The listener is closed when [`serve`](BoundServer::serve) returns. Await that, too, before you bind the same
    /// address again.
    ///
    /// ```
    /// # use gorums_core as gorums;
    /// # async fn run(storage: impl gorums::Service) -> Result<(), Box<dyn std::error::Error>> {
    /// let server = gorums::Server::builder().add_service(storage).bind("127.0.0.1:0").await?;
    /// let handle = server.handle();
    /// tokio::spawn(server.serve());
    /// handle.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// The shutdown continues if you drop the future.
    pub async fn shutdown(&self) {
        shut_down(&self.shared).await;
    }

    /// The members of this server's [system](crate::ServerBuilder::membership) that are connected to it,
    /// ordered by id. The server itself is among them while it serves. Calls to the members use the connections
    /// that they opened.
    ///
    /// The returned configuration does not change when peers connect or leave. Call this again to get the
    /// current peers.
    pub fn peers(&self) -> Configuration {
        self.shared.registry.connected(Group::Peers)
    }

    /// The clients that offer services, ordered by the ids that the server has given them.
    pub fn clients(&self) -> Configuration {
        self.shared.registry.connected(Group::Clients)
    }

    /// A stream that yields the current peers, and then the new set after each change. A slow reader gets the
    /// newest set, and may miss some in between.
    pub fn peer_changes(&self) -> impl Stream<Item = Configuration> + Send + Unpin + use<> {
        self.shared.registry.changes(Group::Peers)
    }

    /// A stream that yields the current clients, and then the new set after each change.
    pub fn client_changes(&self) -> impl Stream<Item = Configuration> + Send + Unpin + use<> {
        self.shared.registry.changes(Group::Clients)
    }

    /// Waits until `enough` returns true for the peers, as in `|peers| peers.len() == 3`, and returns them.
    /// `None` if the server is shut down first.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn wait_for_peers(&self, enough: impl FnMut(&Configuration) -> bool) -> Option<Configuration> {
        self.wait_for(Group::Peers, enough).await
    }

    /// Waits until `enough` returns true for the clients, and returns them. `None` if the server is shut down
    /// first.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn wait_for_clients(
        &self,
        enough: impl FnMut(&Configuration) -> bool,
    ) -> Option<Configuration> {
        self.wait_for(Group::Clients, enough).await
    }

    async fn wait_for(
        &self,
        group: Group,
        mut enough: impl FnMut(&Configuration) -> bool,
    ) -> Option<Configuration> {
        // A server that has shut down answers at once.
        cooperate().await;
        let mut changes = self.shared.registry.changes(group);
        loop {
            let nodes = self.shared.pool.closing().run_until_cancelled(changes.next()).await??;
            if enough(&nodes) {
                return Some(nodes);
            }
        }
    }

    /// Counts the connections, streams, running handlers and so on at this moment.
    pub fn stats(&self) -> ServerStats {
        let shared = &self.shared;
        ServerStats {
            calls: shared.pool.pending().calls_in_flight(),
            named_clients: shared.fences.len(),
            peer_memory: shared.pool.options().access.total_memory_bytes(),
            ..shared.tasks.stats()
        }
    }

    /// Shuts the server down at once: running handlers are dropped. Also cuts short a
    /// [`shutdown`](Self::shutdown) in progress.
    ///
    /// # Cancel safety
    ///
    /// The shutdown continues if you drop the future.
    pub async fn abort(&self) {
        abort_tasks(&self.shared);
        shut_down(&self.shared).await;
    }
}

impl_debug! { ServerHandle }

/// Ends everything at once when serving is dropped instead of being shut down.
struct AbortOnDrop<'a>(&'a Shared);

impl Drop for AbortOnDrop<'_> {
    fn drop(&mut self) {
        abort_tasks(self.0);
        self.0.registry.clear();
    }
}

fn abort_tasks(shared: &Shared) {
    shared.pool.closing().cancel();
    shared.tasks.abort();
    shared.pool.abort_token().cancel();
}

async fn shut_down(shared: &Shared) {
    shared.pool.closing().cancel();
    let tasks = &shared.tasks;
    tasks.tracker.close();
    let finished = async {
        tasks.tracker.wait().await;
        // Calls of this process to itself.
        shared.pool.close().await;
    };
    if timeout(shared.options.drain_timeout, finished).await.is_err() {
        tasks.abort();
        tasks.tracker.wait().await;
    }
    shared.registry.clear();
    shared.pool.abort().await;
}
