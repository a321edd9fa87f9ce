//! Accepts connections until the server shuts down.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use crate::error::DrainError;
use crate::error::ServerError;
use crate::link::channel::Channel;
use crate::link::dial::claims::ClusterSource;
use crate::peer::access::ConnectionId;
use crate::server::accept::connection::{self, Acceptor};
use crate::server::accept::failures::AcceptFailures;
use crate::server::accept::incoming::{Incoming, TcpIncoming};
use crate::server::callbacks::{LOCAL, Offered};
use crate::server::handle::ServerHandle;
#[cfg(feature = "metrics-0-25")]
use crate::server::handle::gauges;
use crate::server::handler::Methods;
use crate::server::serving::Serving;
use crate::server::tasks::Counted;

/// A server that is bound to an address but not yet serving.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::{Configuration, Server};
///
/// let server = Server::builder().bind("127.0.0.1:0").await?;
/// let address = server.local_addr(); // includes the assigned port
/// tokio::spawn(server.serve());
///
/// let configuration = Configuration::builder().nodes([address]).connect().await?;
/// # Ok(()) }
/// ```
pub struct BoundServer<S = TcpIncoming> {
    pub(in crate::server) acceptor: Arc<Acceptor>,
    incoming: S,
}

impl BoundServer {
    /// Returns the listening address, including the assigned port.
    pub fn local_addr(&self) -> SocketAddr {
        self.incoming.address()
    }
}

impl<S> BoundServer<S> {
    pub(crate) fn new(acceptor: Acceptor, incoming: S) -> Self {
        Self { acceptor: Arc::new(acceptor), incoming }
    }

    /// Installs the server's methods, which unblocks any requests that were waiting for them.
    pub(crate) fn offer(&self, mut methods: Methods) {
        let server = &self.acceptor.server;
        #[cfg(feature = "reflection")]
        self.acceptor.grpc.warn_about_undescribed(&methods);

        for start in std::mem::take(&mut methods.on_offer) {
            start(&server.registry);
        }
        server.services.offer(methods);
    }

    /// Returns a handle for shutting down the server and listing its peers and clients.
    pub fn handle(&self) -> ServerHandle {
        ServerHandle { shared: self.acceptor.server.shared.clone() }
    }
}

impl<S, I> BoundServer<S>
where
    S: Stream<Item = io::Result<I>>,
    I: Into<Incoming>,
{
    /// Serves until the server is shut down through its [handle](Self::handle), or until the incoming stream
    /// has ended and all connections have closed.
    ///
    /// # Errors
    ///
    /// See [`serve_with_shutdown`](Self::serve_with_shutdown).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future, or aborting its task, stops the server immediately: connections are closed and
    /// running handlers are dropped.
    pub async fn serve(self) -> Result<(), ServerError> {
        self.serve_with_shutdown(pending()).await
    }

    /// Serves until `signal` resolves, then shuts down gracefully.
    ///
    /// # Errors
    ///
    /// [`ServerError::Drain`] if the [drain timeout](crate::ServerBuilder::drain_timeout) was too short for the
    /// work that the server had accepted: it dropped requests or handlers, or closed a connection before its
    /// replies were known to have arrived. Ending an open-ended stream is not an error, nor is a reply to a
    /// client that has been silent for the [keepalive](crate::ServerBuilder::keepalive) timeout.
    ///
    /// # Cancel safety
    ///
    /// See [`serve`](Self::serve).
    pub async fn serve_with_shutdown(self, signal: impl Future<Output = ()>) -> Result<(), ServerError> {
        let server = self.acceptor.server.shared.clone();
        self.run_until(signal).await;
        Ok(server.unintended_losses().into_result()?)
    }

    /// Like `serve_with_shutdown`, but only logs lost work.
    pub(crate) async fn run_until(self, signal: impl Future<Output = ()>) {
        let Self { acceptor, incoming } = self;
        let server = &*acceptor.server;

        // Abort all tasks if this future is dropped before a graceful shutdown.
        let _aborted = DropGuard::new(server, |server| {
            server.abort_tasks();
            server.registry.clear();
        });

        // Dropping `metrics` resets the gauges to 0, whether this future completes or is dropped.
        #[cfg(feature = "metrics-0-25")]
        let metrics = server.metrics.as_ref().map(|(name, every)| (gauges::for_server(name), *every));
        let publish = async {
            #[cfg(feature = "metrics-0-25")]
            if let Some((gauges, every)) = &metrics {
                gauges::publish(gauges, ServerHandle { shared: server.shared.clone() }, *every).await;
            }
            pending::<Infallible>().await
        };

        serve_itself(server);
        let mut is_signalled = false;
        tokio::select! {
            biased;
            () = server.pool.closing().cancelled() => {}
            () = signal => is_signalled = true,
            never = follow_cluster_id(server) => match never {},
            never = server.pool.options().access.forget_departed_peers() => match never {},
            () = accept(&acceptor, incoming) => {}
            never = publish => match never {},
        }

        server.shut_down().await;
        // If a handle has requested the shutdown, it reports the lost work.
        if is_signalled {
            server.pool.losses.all().into_result().unwrap_or_else(DrainError::log);
        }
    }
}

async fn follow_cluster_id(server: &Serving) -> Infallible {
    let mut ids = server.cluster_id.clone();
    while ids.changed().await.is_ok() {
        let id = *ids.borrow_and_update();
        id.inspect(|id| server.registry.set_cluster_id(*id, ClusterSource::User));
    }
    pending().await
}

/// Registers the local node as one of the server's peers, if the server is a member of a system.
fn serve_itself(server: &Serving) {
    if let Some(id) = server.registry.own_id() {
        let channel = Channel::local(server.pool.clone(), id, LOCAL.into());
        let services = server.services.clone();
        let registry = Some(server.registry.clone());
        server.pool.spawn(Offered { services, registry, drain: None }.serve_locally(channel.clone()));
        server.registry.add_local(channel);
    }
}

/// Accepts connections until `incoming` ends, and then waits for them to close. Dropping the future closes
/// the listener.
async fn accept<S, I>(acceptor: &Arc<Acceptor>, incoming: S)
where
    S: Stream<Item = io::Result<I>>,
    I: Into<Incoming>,
{
    let server = &acceptor.server;
    let mut incoming = pin!(incoming);
    let slots = Arc::new(Semaphore::new(server.options.max_connections.min(Semaphore::MAX_PERMITS)));
    let mut accepted = 0;
    let mut failures = AcceptFailures::default();

    // The semaphore is never closed.
    while let Ok(slot) = slots.clone().acquire_owned().await {
        match incoming.next().await {
            Some(Ok(io)) => {
                accepted += 1;
                failures.reset();
                spawn_connection(acceptor, io.into(), ConnectionId::Own(accepted), slot);
                if slots.available_permits() == 0 {
                    failures.record_full(server.options.max_connections, Instant::now());
                }
            }
            Some(Err(error)) => {
                if let Some(pause) = failures.record(&error, Instant::now()) {
                    sleep(pause).await;
                }
            }
            None => break,
        }
    }

    server.wait_for_tasks().await;
}

/// Serves a connection in its own task. This function is not generic, so that applications do not recompile
/// the HTTP/2 code after every edit.
fn spawn_connection(
    acceptor: &Arc<Acceptor>,
    incoming: Incoming,
    id: ConnectionId,
    slot: OwnedSemaphorePermit,
) {
    let shared = acceptor.clone();
    let serving = async move {
        connection::serve(&shared, incoming, id).await;
        drop(slot);
    };
    acceptor.server.grpc_tasks().spawn(Counted::Connection, Box::pin(serving));
}

impl_debug! { BoundServer<S> }
