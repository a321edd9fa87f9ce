//! Mock nodes on an in-memory network.

use std::fmt;
use std::ops::Index;
use std::slice;
use std::sync::{Arc, Weak};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::configuration::{Configuration, ConfigurationBuilder};
use crate::error::ConfigError;
use crate::id::{AsNodeId, NodeId};
use crate::link::channel::Channel;
use crate::link::endpoint::state::Connectivity;
use crate::link::node::directory::Directory;
use crate::server::handler::Service;
use crate::server::{Server, ServerBuilder, ServerHandle};
use crate::testing::mock::journal::Journal;
use crate::testing::{Faults, Network};
use crate::util::sync::Mutex;

/// Fake nodes for one service on an in-memory network, with ids starting at 1. Configurations call them like
/// real nodes, and the test scripts their answers.
///
/// The generated mock creates them, as in `StorageMock::nodes(3)`. `nodes[0]` is the mock for node 1, and
/// `for mock in &nodes` visits all of them. They need no sockets or threads. On a current-thread runtime with
/// a paused clock, a test never waits, and always has the same outcome.
///
/// For code that uses [`Members`](crate::membership::Members), pass `Members::new(nodes.configuration())`.
/// Its membership never changes. To test a change, start real nodes, and give each a mock in place of your
/// service: `node.add_service(mock.clone()).add_service(member)`. A mock is a service, so you can also mix it
/// with real servers in a [`Cluster`](crate::testing::Cluster) or a simulation.
///
/// The nodes run until this value is dropped. Dropping it panics if any mock closure has panicked, so a
/// failed assertion in a closure fails the test.
///
/// ```
/// # #[gorums_macros::service(crate = "::gorums_core", mock(all()))]
/// # trait Storage {
/// #     #[quorumcall]
/// #     async fn read(&self, key: String) -> Result<u64, gorums::Status>;
/// # }
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), gorums::QuorumError> {
/// let nodes = StorageMock::nodes(3);
/// nodes[0].read.replies(1);
/// nodes[1].read.answers(|request| Ok(request.len() as u64));
/// let slow = nodes[2].read.hold();
/// assert!([1, 3].contains(&nodes.configuration().read("key".to_owned()).majority().await?));
/// slow.release(Ok(5));
///
/// nodes.stop(2).await;
/// assert!(nodes.configuration().read("key".to_owned()).all().await.is_err());
/// assert_eq!(nodes[1].read.requests(), ["key"]);
/// # Ok(()) }
/// ```
///
/// # Calling a mock directly
///
/// A mock also implements its service trait, so you can call its methods without a node. If that trait has
/// supertraits, you must implement those for the mock first. Direct calls have two limitations:
///
/// - If a method returns a custom error type, a direct call can fail only with that type. The call panics if
///   no answer is set, or if the mock fails with a `Status` that was not converted from such an error.
/// - If a method has no context argument, the mock cannot [release](crate::ServerContext::release) the turn.
///   Suppose you set `hold()` or `hangs()` on such a method, and one of your own handlers calls it directly.
///   Your handler then waits for the mock, and the client's later requests wait for your handler.
pub struct MockNodes<M> {
    mocks: Vec<M>,
    members: Vec<Member>,
    network: Network,
    configuration: Configuration,
    /// The pools of the configurations created by [`configure`](Self::configure).
    pools: Mutex<Vec<Weak<Directory>>>,
    journal: Journal,
}

struct Member {
    id: NodeId,
    address: String,
    faults: Faults,
    running: Mutex<Option<Running>>,
}

struct Running {
    handle: ServerHandle,
    /// Stops the server immediately when dropped.
    _serving: DropGuard,
}

impl<M: Service + Clone + Default> MockNodes<M> {
    /// Starts nodes with ids from 1 to `size`.
    ///
    /// # Panics
    ///
    /// Panics if there is no Tokio runtime, or `size` is 0.
    pub fn new(size: u32) -> Self {
        let network = Network::new();
        let journal = Journal::default();
        let ids = (1..=size).filter_map(NodeId::new);
        let mocks: Vec<M> = ids.map(|id| journal.build_mock(id, M::default)).collect();

        let members = members(size, &network);
        for (member, mock) in members.iter().zip(&mocks) {
            member.start(&|| Server::builder().add_service(mock.clone()), &network);
        }

        let configuration = builder(&members, &network).connect_lazy();
        let configuration =
            configuration.unwrap_or_else(|error| panic!("could not start the fake nodes: {error}"));
        Self { mocks, members, network, configuration, pools: Mutex::default(), journal }
    }

    /// Returns the same configuration every time. It contains all nodes.
    pub fn configuration(&self) -> Configuration {
        self.configuration.clone()
    }

    /// Creates another configuration of all nodes, with custom options. It acts as a separate client with its
    /// own connections.
    ///
    /// # Errors
    ///
    /// See [`connect_lazy`](ConfigurationBuilder::connect_lazy).
    pub fn configure(
        &self,
        options: impl FnOnce(ConfigurationBuilder) -> ConfigurationBuilder,
    ) -> Result<Configuration, ConfigError> {
        let configuration = options(builder(&self.members, &self.network)).connect_lazy()?;
        self.pools.lock().extend(configuration.members().directory().map(Arc::downgrade));
        Ok(configuration)
    }

    /// The mock for the node with this id.
    ///
    /// # Panics
    ///
    /// Panics if there is no such node.
    pub fn node(&self, id: impl AsNodeId) -> &M {
        &self.mocks[self.position(id)]
    }

    /// The fault controls for the link to a node, which can hold, drop or delay traffic.
    ///
    /// # Panics
    ///
    /// Panics if there is no such node.
    pub fn faults(&self, id: impl AsNodeId) -> &Faults {
        &self.members[self.position(id)].faults
    }

    /// Stops a node as if its process were killed: its connections break, its handlers are dropped, and calls
    /// on it fail as [`Unavailable`](crate::NodeErrorKind::Unavailable). Its mock keeps its answers and its
    /// recorded requests. Does nothing if the node is already stopped.
    ///
    /// # Panics
    ///
    /// Panics if there is no such node.
    pub async fn stop(&self, id: impl AsNodeId) {
        let member = &self.members[self.position(id)];
        let Some(running) = member.running.lock().take() else { return };

        member.faults.reset();
        running.handle.abort().await;
        drop(running);

        for channel in self.channels(member.id) {
            wait_until(&channel, |state| !matches!(state, Connectivity::Up | Connectivity::Lagging)).await;
        }
    }

    /// Restarts a stopped node and reconnects the configurations that were connected to it. Does nothing if
    /// the node is running. Does not wait for connections blocked by a link [fault](Self::faults).
    ///
    /// # Panics
    ///
    /// Panics if there is no such node.
    pub async fn start(&self, id: impl AsNodeId) {
        let index = self.position(id);
        let member = &self.members[index];
        if !member.start(&|| Server::builder().add_service(self.mocks[index].clone()), &self.network) {
            return;
        }

        for channel in self.channels(member.id) {
            if channel.disconnect_cause().is_some() {
                channel.request_redial();
                channel.request_connection();
                let is_up_or_closed =
                    |state: &Connectivity| matches!(state, Connectivity::Up | Connectivity::Closed);
                if member.faults.pass() {
                    wait_until(&channel, is_up_or_closed).await;
                }
            }
        }
    }

    /// Returns every configuration's channel to the given node.
    fn channels(&self, id: NodeId) -> Vec<Arc<Channel>> {
        let others = self.pools.lock().iter().filter_map(Weak::upgrade).collect::<Vec<_>>();
        let pools = self.configuration.members().directory().cloned().into_iter().chain(others);
        let nodes = pools.flat_map(|pool| pool.nodes()).filter(|node| node.id() == id);
        nodes.map(|node| node.channel().clone()).collect()
    }
}

impl<M> MockNodes<M> {
    /// The mocks, ordered by node id.
    pub fn iter(&self) -> slice::Iter<'_, M> {
        self.mocks.iter()
    }

    fn position(&self, id: impl AsNodeId) -> usize {
        let number = id.number();
        let found = self.members.iter().position(|member| member.id.get() == number);
        found.unwrap_or_else(|| panic!("there is no fake node {number}"))
    }
}

impl Member {
    /// Starts the node. Returns `false` if it was already running.
    fn start(&self, server: &dyn Fn() -> ServerBuilder, network: &Network) -> bool {
        let mut running = self.running.lock();
        if running.is_some() {
            return false;
        }

        let server = server().with_incoming(network.listen(self.address.as_str()));
        let handle = server.handle();
        let serving = CancellationToken::new();
        tokio::spawn(serving.clone().run_until_cancelled_owned(server.serve()));
        *running = Some(Running { handle, _serving: serving.drop_guard() });
        true
    }
}

fn members(size: u32, network: &Network) -> Vec<Member> {
    let member = |id: NodeId| {
        let address = format!("mock{id}:1");
        let faults = network.listen(address.as_str()).faults();
        Member { id, address, faults, running: Mutex::new(None) }
    };
    (1..=size).filter_map(NodeId::new).map(member).collect()
}

fn builder(members: &[Member], network: &Network) -> ConfigurationBuilder {
    let nodes = members.iter().map(|member| (member.id, member.address.clone()));
    Configuration::builder().node_map(nodes).connector(network.clone())
}

async fn wait_until(channel: &Channel, holds: impl Fn(&Connectivity) -> bool) {
    // Waiting cannot fail, because the channel keeps the sender alive.
    let _ = channel.endpoint().connectivity().wait_for(holds).await;
}

impl<M> Drop for MockNodes<M> {
    fn drop(&mut self) {
        self.journal.propagate_panic();
    }
}

impl<M, I: slice::SliceIndex<[M]>> Index<I> for MockNodes<M> {
    type Output = I::Output;

    fn index(&self, index: I) -> &I::Output {
        &self.mocks[index]
    }
}

impl<'a, M> IntoIterator for &'a MockNodes<M> {
    type Item = &'a M;
    type IntoIter = slice::Iter<'a, M>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<M> fmt::Debug for MockNodes<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.members.iter().map(|member| (member.id, member.running.lock().is_some()));
        f.debug_struct("MockNodes").field("running", &nodes.collect::<Vec<_>>()).finish_non_exhaustive()
    }
}
