//! Symmetric systems, in which every member is both a server and a client, and appears in its own
//! configuration.

mod bound;
mod builder;
mod current;
mod loopback;

use std::net::SocketAddr;

use futures_util::Stream;
use tokio_util::task::AbortOnDropHandle;

pub use self::bound::BoundSystem;
use self::bound::{LostWork, SystemParts};
pub use self::builder::SystemBuilder;
use crate::configuration::{Committee, Configuration};
use crate::error::{ConfigError, SystemError};
use crate::id::NodeId;
use crate::server::{Listener, ServerHandle, TcpIncoming};

/// One member of a system of nodes that call each other: a server, its listener, and a configuration of all
/// members.
///
/// There are two sets of nodes to call. Both include this member, which is called in-process:
///
/// - [`configuration`](Self::configuration) contains all members. Calls use connections that this member
///   opens.
/// - [`peers`](Self::peers) contains the members currently connected to this one. Calls use the connections
///   that they opened.
///
/// ```
/// # use gorums::{Methods, Service, System};
/// # struct Storage;
/// # impl Service for Storage { const NAME: &'static str = "Storage"; fn register(self, _: &mut Methods) {} }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut systems = Vec::new();
/// for bound in System::local_cluster(3).await? {
///     // A service that calls the others gets `bound.configuration().clone()`.
///     systems.push(bound.add_service(Storage).serve());
/// }
/// systems[0].wait_for_peers(|peers| peers.len() == 3).await;
/// for system in systems {
///     system.stop().await?;
/// }
/// # Ok(()) }
/// ```
///
/// Dropping a `System` stops the server immediately and closes the configuration's connections in the
/// background.
#[must_use = "dropping it shuts down the system"]
pub struct System {
    parts: SystemParts,
    serving: AbortOnDropHandle<()>,
}

impl System {
    /// Returns a builder for one member.
    pub fn builder() -> SystemBuilder {
        SystemBuilder::new()
    }

    /// Creates a system of `size` members in this process, with ids starting at 1, on free loopback ports.
    ///
    /// # Errors
    ///
    /// See [`SystemBuilder::bind`]. On error, no listener is left open.
    pub async fn local_cluster(size: u32) -> Result<Vec<BoundSystem>, SystemError> {
        Self::local_cluster_with(size, |builder| builder).await
    }

    /// Like [`local_cluster`](Self::local_cluster), with options for each member.
    pub async fn local_cluster_with(
        size: u32,
        mut options: impl FnMut(SystemBuilder) -> SystemBuilder,
    ) -> Result<Vec<BoundSystem>, SystemError> {
        const ANY_PORT: &str = "127.0.0.1:0";

        // Bind all listeners before creating any member, so that each member knows every address.
        let mut listeners = Vec::new();
        let mut members = Vec::new();
        for id in 1..=size {
            let incoming = TcpIncoming::bind(ANY_PORT, ANY_PORT).await?;
            members.push((id, incoming.address()));
            listeners.push((id, Listener::from(incoming)));
        }

        let system = |(id, listener)| {
            let builder = Self::builder().own(id).node_map(members.iter().copied());
            options(builder).listen_on(listener)
        };
        listeners.into_iter().map(system).collect()
    }

    /// Returns this member's id.
    pub fn id(&self) -> NodeId {
        self.parts.id
    }

    /// Returns the address that other members use to reach this one.
    pub fn address(&self) -> &str {
        &self.parts.address
    }

    /// Returns the address that this member listens on, or `None` if it does not listen on TCP.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.parts.local_addr
    }

    /// Returns all members, connected or not, in the order given. Calls go over connections that this member
    /// opens; calls to the member itself stay within the process.
    ///
    /// After a [committee change](Self::set_committee), this returns the new members. Existing clones keep
    /// the old ones.
    pub fn configuration(&self) -> &Configuration {
        self.parts.configuration.get()
    }

    /// Replaces the members, including their addresses and keys. See [`ServerHandle::set_committee`], which
    /// services can call, for details and errors. This method additionally frees the older configurations
    /// returned by [`configuration`](Self::configuration).
    pub fn set_committee(&mut self, committee: &Committee) -> Result<(), ConfigError> {
        self.parts.configuration.release();
        self.parts.server.set_committee(committee)
    }

    /// Returns this member's server handle, for example to read its counters.
    pub fn server(&self) -> &ServerHandle {
        &self.parts.server
    }

    /// Returns this member and those connected to it, ordered by id. See
    /// [`ServerHandle::peers`].
    pub fn peers(&self) -> Configuration {
        self.parts.server.peers()
    }

    /// Returns the clients that offer services, ordered by their server-assigned ids. See
    /// [`ServerHandle::clients`].
    pub fn clients(&self) -> Configuration {
        self.parts.server.clients()
    }

    /// Returns a stream that yields the peers, initially and after each change. See
    /// [`ServerHandle::peer_changes`].
    pub fn peer_changes(&self) -> impl Stream<Item = Configuration> + Send + Unpin + use<> {
        self.parts.server.peer_changes()
    }

    /// Returns a stream that yields the clients, initially and after each change. See
    /// [`ServerHandle::client_changes`].
    pub fn client_changes(&self) -> impl Stream<Item = Configuration> + Send + Unpin + use<> {
        self.parts.server.client_changes()
    }

    /// Waits until `enough` returns true for the peers, as in `|peers| peers.len() == 3`, and returns them.
    /// Returns `None` if the system is stopped first.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn wait_for_peers(&self, enough: impl FnMut(&Configuration) -> bool) -> Option<Configuration> {
        self.parts.server.wait_for_peers(enough).await
    }

    /// Waits until `enough` returns true for the clients, and returns them. Returns `None` if the system is
    /// stopped first.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again.
    pub async fn wait_for_clients(
        &self,
        enough: impl FnMut(&Configuration) -> bool,
    ) -> Option<Configuration> {
        self.parts.server.wait_for_clients(enough).await
    }

    /// Stops gracefully, in this order:
    ///
    /// 1. The server stops accepting connections. Its handlers may finish and reply within its [drain
    ///    timeout](crate::ServerBuilder::drain_timeout).
    /// 2. Requests received on the configuration's connections are drained. These are this member's calls to
    ///    itself, and other members' calls on their [`peers`](Self::peers). This step does not wait for later
    ///    requests. It is limited by the configuration's [drain
    ///    timeout](crate::ConfigurationBuilder::drain_timeout), and never exceeds 10 s.
    /// 3. The configuration is closed. Calls that are still in flight get the whole drain timeout.
    /// 4. The futures passed to [`on_stop`](BoundSystem::on_stop) are awaited, in order.
    /// 5. The services are dropped.
    ///
    /// In the first two steps, handlers can still make calls on the configuration. Do not await this in a
    /// handler: it would wait for itself until the drain timeout, and then be dropped.
    ///
    /// When this returns, the listener is released, and all of the system's tasks have ended.
    ///
    /// # Drop guards
    ///
    /// If a handler for the member's own request outlasts step 2, it is dropped after the configuration has
    /// closed. Calls made by its drop guards are then not sent: even an uncancellable unlock fails with
    /// `Closed`, and the other nodes keep the lock until it expires.
    ///
    /// To avoid this, have the handler also wait for a shutdown signal of your own, such as a
    /// `CancellationToken`, and trigger that signal before you call `stop`. If the handler only needs a few
    /// more seconds, you can instead raise the configuration's drain timeout.
    ///
    /// # Errors
    ///
    /// Returns the first error from an `on_stop` future. Otherwise, returns a [`SystemError::Stop`] whose source
    /// is a [`DrainError`](crate::DrainError) if this member [lost work that it had accepted](crate::BoundServer::serve_with_shutdown).
    /// Everything is stopped regardless.
    ///
    /// Requests that other members have missed, for example because they are down, are only logged.
    /// [`try_stop`](Self::try_stop) reports those too.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future aborts whatever is still running, just like dropping the system.
    pub async fn stop(self) -> Result<(), SystemError> {
        self.stop_and_report().await?.accepted_work_result()
    }

    /// Like [`stop`](Self::stop), but also fails if other members have missed this member's requests.
    ///
    /// # Errors
    ///
    /// Returns the error of `stop`, if any, or else a [`SystemError::Stop`] whose source is a [`DrainError`](crate::DrainError).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future aborts whatever is still running, just like dropping the system.
    pub async fn try_stop(self) -> Result<(), SystemError> {
        self.stop_and_report().await?.all_work_result()
    }

    async fn stop_and_report(self) -> Result<LostWork, SystemError> {
        let Self { parts, serving } = self;
        parts.server.shared.shut_down().await;
        let served = serving.await.map_err(|error| SystemError::Stop(Box::new(error)));
        parts.finish_handlers().await;

        served.and(parts.stop().await)
    }
}

impl_debug! { System, |system| id = system.id(), address = system.address() }
