//! A handle to a running server.

mod committee;
#[cfg(feature = "metrics-0-25")]
pub(super) mod gauges;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::{Stream, StreamExt};

use crate::configuration::Configuration;
use crate::error::DrainError;
use crate::link::dial::claims::ClusterSource;
use crate::peer::identity::ClusterId;
use crate::server::peers::registry::Group;
use crate::server::serving::Shared;
use crate::server::tasks::{Counted, ServerStats};
use crate::util::cooperation::cooperate;

/// A handle for shutting down a server and listing its peers and clients. Clones refer to the same server.
///
/// ```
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
    /// Sets the [cluster id](crate::ServerBuilder::cluster_id) of a running server. Closes the streams of
    /// clients that expect a different cluster. To serve clients that have the id before the server does, use
    /// [`cluster_id_from`](crate::ServerBuilder::cluster_id_from) instead.
    pub fn set_cluster_id(&self, id: ClusterId) {
        self.shared.registry.set_cluster_id(id, ClusterSource::User);
    }

    /// Shuts the server down gracefully: running handlers may finish and reply within the drain timeout. When
    /// this returns, every connection is closed and every task has ended. Work that did not finish is logged
    /// as a warning, and makes `serve` fail; [`try_shutdown`](Self::try_shutdown) returns it here.
    ///
    /// The listener is closed when [`serve`](crate::BoundServer::serve) returns. Await that, too, before you
    /// bind the same address again.
    ///
    /// A shutdown drops the services, interceptors and hooks even if you keep this handle, so a service can
    /// hold a handle to its own server without leaking. The TLS settings live until the last handle is
    /// dropped.
    ///
    /// ```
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
        self.try_shutdown().await.unwrap_or_else(DrainError::log);
    }

    /// Like [`shutdown`](Self::shutdown), but reports whether all accepted work has finished. If the server
    /// has already stopped, this returns the result of that shutdown.
    ///
    /// # Errors
    ///
    /// Fails if handlers or waiting requests were dropped, or if streams were closed with requests or replies in
    /// flight. Ending an open-ended stream is not a loss.
    ///
    /// # Cancel safety
    ///
    /// The shutdown continues if you drop the future.
    pub async fn try_shutdown(&self) -> Result<(), DrainError> {
        self.shared.shut_down().await;
        self.shared.pool.losses.all().into_result()
    }

    /// Returns the connected members of this server's [system](crate::ServerBuilder::membership), ordered by
    /// id. This includes the server itself while it is serving. Calls to the members use the connections they
    /// opened.
    ///
    /// The returned configuration is a snapshot. Call this again to get the current peers.
    ///
    /// # Quorums
    ///
    /// Majorities count all members, connected or not, so a minority that is cut off cannot reach one. The same
    /// holds for other rules that depend on the number of nodes, and for sets derived from the peers, less the
    /// members that you remove. `all()` and multicasts count only the connected members.
    pub fn peers(&self) -> Configuration {
        self.shared.registry.connected(Group::Peers)
    }

    /// Returns the clients that offer services, ordered by their server-assigned ids.
    pub fn clients(&self) -> Configuration {
        self.shared.registry.connected(Group::Clients)
    }

    /// Returns a stream that yields the peers, initially and after each change. A slow reader gets the
    /// newest set, and may miss intermediate ones.
    pub fn peer_changes(&self) -> impl Stream<Item = Configuration> + Send + Unpin + use<> {
        self.shared.registry.changes(Group::Peers)
    }

    /// Returns a stream that yields the clients, initially and after each change.
    pub fn client_changes(&self) -> impl Stream<Item = Configuration> + Send + Unpin + use<> {
        self.shared.registry.changes(Group::Clients)
    }

    /// Waits until `enough` returns true for the peers, as in `|peers| peers.len() == 3`, and returns them.
    /// Returns `None` if the server is shut down first.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn wait_for_peers(&self, enough: impl FnMut(&Configuration) -> bool) -> Option<Configuration> {
        self.wait_for(Group::Peers, enough).await
    }

    /// Waits until the clients that offer services satisfy `enough`, and returns them. Returns `None` if the
    /// server is shut down first.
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
        // Once the server has shut down, this function returns immediately. Yield if necessary, so that a
        // caller that loops cannot starve other tasks.
        cooperate().await;

        let mut changes = self.shared.registry.changes(group);
        loop {
            let nodes = self.shared.pool.closing().run_until_cancelled(changes.next()).await??;
            if enough(&nodes) {
                return Some(nodes);
            }
        }
    }

    /// Returns current counts of connections, streams, running handlers and more.
    pub fn stats(&self) -> ServerStats {
        let shared = &self.shared;
        let count = |kind| {
            let lasting = shared.lasting_tasks.as_ref();
            shared.tasks.count(kind) + lasting.map_or(0, |tasks| tasks.count(kind))
        };

        ServerStats {
            connections: count(Counted::Connection),
            streams: count(Counted::Stream),
            grpc_calls: count(Counted::GrpcCall),
            handlers: count(Counted::Handler),
            detached: count(Counted::Detached),
            calls: shared.pool.pending().calls_in_flight(),
            named_clients: shared.fences.len(),
            peer_memory: shared.pool.options().access.total_memory_bytes(),
        }
    }

    /// Shuts the server down immediately, dropping running handlers. Also cuts short a
    /// [`shutdown`](Self::shutdown) in progress. The loss is intended, so it does not make `serve` fail.
    ///
    /// # Cancel safety
    ///
    /// The shutdown continues if you drop the future.
    pub async fn abort(&self) {
        self.shared.is_aborted.store(true, SeqCst);
        self.shared.abort_tasks();
        self.shared.shut_down().await;
    }
}

impl_debug! { ServerHandle }
