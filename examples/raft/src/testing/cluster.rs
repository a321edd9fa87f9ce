//! An in-process test cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use common::testing::Disk;
use gorums::{Configuration, Server, ServerBuilder, ServerHandle};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::client::Client;
use crate::node::{Leadership, Node};
use crate::options::Options;
use crate::storage::{NoApplication, Storage};
use crate::testing::links::Links;
use crate::types::Id;

/// How long the helpers wait for the cluster before they panic.
const PATIENCE: Duration = Duration::from_secs(30);

type Adjust = Box<dyn Fn(Options) -> Options + Send + Sync>;
type AdjustServer = Box<dyn Fn(Id, ServerBuilder) -> ServerBuilder + Send + Sync>;

/// A builder for a [`Cluster`].
#[must_use]
pub struct ClusterBuilder {
    size: Id,
    spare: Id,
    adjust: Adjust,
    server: AdjustServer,
    seed: u64,
    threads: bool,
}

/// An in-process cluster with in-memory disks, and links that support fault injection. With Tokio's clock
/// paused, tests do not wait in real time.
///
/// You can also use it to test applications that are built on a node. Its methods panic on failure.
pub struct Cluster {
    links: Links,
    disks: BTreeMap<Id, (Disk, Disk)>,
    running: BTreeMap<Id, Running>,
    first: BTreeMap<Id, String>,
    adjust: Adjust,
    server: AdjustServer,
    seed: u64,
    threads: bool,
}

struct Running {
    node: Node,
    server: ServerHandle,
    serving: JoinHandle<()>,
}

impl ClusterBuilder {
    /// Reserves ids, disks and links for this many extra nodes, without starting them.
    pub fn spare(mut self, nodes: Id) -> Self {
        self.spare = nodes;
        self
    }

    /// Adjusts the options of each node.
    pub fn options(mut self, adjust: impl Fn(Options) -> Options + Send + Sync + 'static) -> Self {
        self.adjust = Box::new(adjust);
        self
    }

    /// Adjusts each node's server, for example to add an interceptor.
    pub fn server(
        mut self,
        adjust: impl Fn(Id, ServerBuilder) -> ServerBuilder + Send + Sync + 'static,
    ) -> Self {
        self.server = Box::new(adjust);
        self
    }

    /// Runs disk I/O on dedicated threads, as real nodes do, so that disks can block. Do not use this with a
    /// paused clock.
    pub fn threads(mut self) -> Self {
        self.threads = true;
        self
    }

    /// Sets the seed for election timeouts and reconnect jitter.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Starts all nodes and waits until one of them is the leader.
    pub async fn start(self) -> Cluster {
        let Self { size, spare, adjust, server, seed, threads } = self;
        let links = Links::new(size + spare);
        let disks = (1..=size + spare).map(|id| (id, <(Disk, Disk)>::default())).collect();
        let first = (1..=size).map(|id| (id, Links::address(id))).collect();
        let running = BTreeMap::new();
        let mut cluster = Cluster { links, disks, running, first, adjust, server, seed, threads };

        for id in 1..=size {
            cluster.init(id);
            cluster.start(id).await;
        }

        for running in cluster.running.values() {
            running.node.initialize(cluster.first.clone()).await.expect("the member list should be valid");
            // Wait for a leader before initializing the next node, because nodes that start simultaneously
            // would split the first vote.
            cluster.leader().await;
        }
        cluster
    }
}

impl Cluster {
    /// Returns a builder for a cluster with the node ids 1 to `size`.
    pub fn builder(size: Id) -> ClusterBuilder {
        ClusterBuilder {
            size,
            spare: 0,
            adjust: Box::new(|options| options),
            server: Box::new(|_, server| server),
            seed: 1,
            threads: false,
        }
    }

    /// Declares that a stopped node has never run before. See [`Storage::init`].
    pub fn init(&self, id: Id) {
        self.storage(id).init(&NoApplication).expect("the disks should be unused");
    }

    /// Starts a node from the data on its disks. If they are empty, any cluster can add the node.
    pub async fn start(&mut self, id: Id) -> Node {
        let node = self.open(id).await;
        node.join_any();
        self.serve(node)
    }

    /// Starts a node and initializes it with these initial members, as the `raft` program does.
    pub async fn found(&mut self, id: Id, initial_members: &[Id]) -> Node {
        let node = self.open(id).await;
        node.initialize(addresses(initial_members)).await.expect("the member list should be valid");
        self.serve(node)
    }

    /// Starts a node that only the cluster of `members` can add, as the `raft` program does with `--join`.
    pub async fn join(&mut self, id: Id, members: &[Id]) -> Node {
        let node = self.open(id).await;
        node.join(addresses(members), None).expect("the member list should be valid");
        self.serve(node)
    }

    fn storage(&self, id: Id) -> Storage {
        let (log, state) = &self.disks[&id];
        let storage = Storage::on(log.backend(), state.backend()).expect("the disks should open");
        if self.threads { storage.with_threads() } else { storage }
    }

    async fn open(&self, id: Id) -> Node {
        let mut options = Options::new(id, Links::address(id));
        options.seed = self.seed.wrapping_mul(1_000).wrapping_add(id.into());
        let links = self.links.clone();
        let seed = options.seed;
        let connect =
            move |builder: gorums::ConfigurationBuilder| builder.connector(links.from(id)).jitter_seed(seed);
        let node = Node::start((self.adjust)(options), self.storage(id), connect, NoApplication).await;
        node.expect("the node should start")
    }

    fn serve(&mut self, node: Node) -> Node {
        let id = node.id();
        let bound = node
            .add_services((self.server)(id, Server::builder()), false)
            .with_incoming(self.links.listen(id));
        let server = bound.handle();
        let serving = tokio::spawn(async move {
            // Ignore the result, which is `Ok` after a shutdown.
            let _ = bound.serve().await;
        });

        self.running.insert(id, Running { node: node.clone(), server, serving });
        node
    }

    /// Shuts a node down cleanly.
    pub async fn stop(&mut self, id: Id) {
        let Some(Running { node, server, serving }) = self.running.remove(&id) else { return };
        server.shutdown().await;
        let _ = serving.await;
        node.shutdown().await;
    }

    /// Kills a node as if it had lost power, discarding anything that it has not synced.
    pub async fn kill(&mut self, id: Id) {
        let Some(Running { node, serving, .. }) = self.running.remove(&id) else { return };
        let (log, state) = &self.disks[&id];
        log.lose_power();
        state.lose_power();
        serving.abort();
        let _ = serving.await;
        node.shutdown().await;
    }

    /// Kills a node, and replaces its disks with empty ones.
    pub async fn wipe(&mut self, id: Id) {
        self.kill(id).await;
        self.disks.insert(id, Default::default());
    }

    /// Copies a node's log and state, like a volume snapshot.
    pub fn copy_disks(&self, id: Id) -> (Disk, Disk) {
        let (log, state) = &self.disks[&id];
        (Disk::with_bytes(log.bytes()), Disk::with_bytes(state.bytes()))
    }

    /// Kills a node, and replaces its disks with a copy.
    pub async fn restore(&mut self, id: Id, copy: (Disk, Disk)) {
        self.kill(id).await;
        self.disks.insert(id, copy);
    }

    /// Returns the disk that holds a node's log.
    pub fn log_disk(&self, id: Id) -> &Disk {
        &self.disks[&id].0
    }

    /// Returns the running node with this id.
    pub fn node(&self, id: Id) -> &Node {
        &self.running[&id].node
    }

    /// Returns the running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.running.values().map(|running| &running.node)
    }

    /// Returns the links between the nodes.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Waits until a running node is the confirmed leader, and returns its id.
    pub async fn leader(&self) -> Id {
        let waiting = self.running.values().map(|running| {
            let id = running.node.id();
            let mut leadership = running.node.leadership();
            Box::pin(async move { leadership.wait_for(Leadership::is_leading).await.map(|_| id) })
        });

        let elected = timeout(PATIENCE, futures_util::future::select_ok(waiting)).await;
        elected.expect("a leader should be elected in time").expect("a node should be running").0
    }

    /// Waits for a leader, and returns the id of another running node.
    pub async fn follower(&self) -> Id {
        let leader = self.leader().await;
        *self.running.keys().find(|id| **id != leader).expect("a second node should be running")
    }

    /// Creates a client that knows all initial members.
    pub fn client(&self) -> Client {
        self.client_of(self.first.keys().copied())
    }

    /// Creates a client that knows these nodes.
    pub fn client_of(&self, nodes: impl IntoIterator<Item = Id>) -> Client {
        let connections = Configuration::builder().connector(self.links.from(0)).jitter_seed(self.seed);
        let nodes = nodes.into_iter().map(|id| (id, Links::address(id)));
        Client::builder()
            .nodes(nodes)
            .connections(connections)
            .build()
            .expect("the node list should be valid")
    }

    /// Waits until a node has applied everything that the leader has committed so far.
    pub async fn caught_up(&self, id: Id) {
        let committed = self.node(self.leader().await).status().committed;
        let applied = timeout(PATIENCE, self.node(id).wait_applied(committed)).await;
        assert!(applied.expect("the node should catch up in time"), "node {id} has stopped");
    }

    /// Shuts all nodes down cleanly.
    pub async fn finish(mut self) {
        let ids: Vec<_> = self.running.keys().copied().collect();
        for id in ids {
            self.stop(id).await;
        }
    }
}

fn addresses(nodes: &[Id]) -> BTreeMap<Id, String> {
    nodes.iter().map(|id| (*id, Links::address(*id))).collect()
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("running", &self.running.keys()).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for ClusterBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterBuilder").field("size", &self.size).finish_non_exhaustive()
    }
}
