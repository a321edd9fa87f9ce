//! Runs storage nodes on an in-memory network, with disks that survive restarts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::common::testing::Disk as TestDisk;
use ::common::{boxed, database};
use gorums::membership::{Members, View};
use gorums::testing::{Faults, Network, Traffic};
use gorums::{Configuration, Next, NodeId, Server, ServerCall, ServerHandle};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redb::{ReadableDatabase, TableDefinition, TableHandle};
use storage::proto::NodeStatus;
use storage::{Disk, Node, Options, Store};
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);

pub struct World {
    network: Network,
    /// The number of initial members. Nodes `1..=initial_members` start the store together, and all nodes and
    /// clients know their addresses.
    pub initial_members: u32,
    nodes: BTreeMap<u32, Host>,
    options: Options,
    /// The source of random request delays, or `None` if requests are not delayed.
    delays: Arc<Mutex<Option<SmallRng>>>,
}

struct Host {
    /// The node's disk, which loses unsynced data when the node is killed.
    disk: TestDisk,
    faults: Faults,
    running: Option<(Node, ServerHandle, JoinHandle<()>)>,
}

pub fn address(node: u32) -> String {
    format!("node{node}:1")
}

impl World {
    /// Starts the initial members and waits until they are ready.
    pub async fn start(initial_members: u32, options: Options) -> Self {
        let mut this = Self {
            network: Network::default(),
            initial_members,
            nodes: BTreeMap::new(),
            options,
            delays: Arc::default(),
        };
        (1..=initial_members).for_each(|node| this.init(node));
        (1..=initial_members).for_each(|node| this.start_node(node));
        for node in 1..=initial_members {
            this.node(node).ready().await;
        }
        this
    }

    /// Gives a stopped node an empty disk, and declares that it is new.
    pub fn init(&mut self, node: u32) {
        let disk = TestDisk::new();
        Disk::on(disk.backend(), NodeId::new(node).unwrap()).unwrap().init().unwrap();
        disk.lose_power();
        self.nodes.insert(node, Host { disk, faults: Faults::default(), running: None });
    }

    /// Returns a configuration of the initial members for the caller at `caller_address`.
    fn configuration_for(&self, caller_address: &str, seed: u32) -> Configuration {
        let builder = Configuration::builder().connector(self.network.from(caller_address));
        let builder = builder.jitter_seed(seed.into()).connect_timeout(100 * MS).keepalive(SECOND, SECOND);
        let initial_members = (1..=self.initial_members).map(|node| (node, address(node)));
        builder.timeout(300 * MS).node_map(initial_members).connect_lazy().unwrap()
    }

    /// Creates a client of the store.
    pub fn client(&self, client: u32) -> Store {
        let nodes = self.configuration_for(&client_address(client), client);
        Store::numbered(Members::new(nodes), u64::from(client) << 32)
    }

    /// Returns the fault controls for the link from a client to a node.
    pub fn link(&self, client: u32, node: u32) -> Faults {
        self.network.between(&client_address(client), &address(node))
    }

    /// Sets how the network treats all traffic between two nodes.
    pub fn between(&self, one: u32, other: u32, traffic: Traffic) {
        for (from, to) in [(one, other), (other, one)] {
            self.network.between(&address(from), &address(to)).set_both(traffic);
        }
    }

    pub fn node(&self, node: u32) -> &Node {
        &self.nodes[&node].running.as_ref().unwrap().0
    }

    pub fn status(&self, node: u32) -> NodeStatus {
        self.node(node).reporter()().unwrap()
    }

    /// Turns random request delays on, or turns them off if `seed` is `None`. With delays, many writes
    /// overtake each other, and reach some nodes long before others.
    pub fn delay_requests(&self, seed: Option<u64>) {
        *self.delays.lock().unwrap() = seed.map(SmallRng::seed_from_u64);
    }

    /// Sets how the network treats all traffic on the connections to a node.
    pub fn isolate(&self, node: u32, traffic: Traffic) {
        self.nodes[&node].faults.set_both(traffic);
    }

    /// Kills a node and cuts the power to its disk.
    pub async fn kill(&mut self, node: u32) {
        let Some(host) = self.nodes.get_mut(&node) else { return };
        let Some((running, server, serving)) = host.running.take() else { return };

        host.faults.reset();
        host.disk.lose_power();
        server.abort().await;
        serving.await.unwrap();
        running.stop().await;
    }

    /// Kills all nodes and cuts the power to all disks simultaneously.
    pub async fn kill_all(&mut self) {
        self.nodes.values().for_each(|host| host.disk.lose_power());
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.kill(node).await;
        }
    }

    /// Kills a node and starts it again.
    pub async fn restart(&mut self, node: u32) {
        self.kill(node).await;
        self.start_node(node);
    }

    /// Starts a node from the data on its disk, unless it is already running. A node that is not an initial
    /// member waits to be added to the store.
    pub fn start_node(&mut self, node: u32) {
        if self.nodes.get(&node).is_some_and(|host| host.running.is_some()) {
            return;
        }

        self.start_with_nodes(node, self.configuration_for(&address(node), node));
    }

    fn start_with_nodes(&mut self, node: u32, nodes: Configuration) {
        let own_address = address(node);
        let id = NodeId::new(node).unwrap();
        let listener = self.network.listen(&own_address);
        let faults = listener.faults();
        let disk = self.nodes.remove(&node).map_or_default(|host| host.disk);

        let initial_members = (1..=self.initial_members).map(|node| (node, address(node)));
        let initial_members =
            if node <= self.initial_members { View::first(initial_members) } else { View::default() };
        let opened = Disk::on(disk.backend(), id).unwrap();
        let (running, services) = Node::start(id, opened, nodes, &initial_members, self.options).unwrap();

        let delays = self.delays.clone();
        let delay = move |call: ServerCall, next: Next| {
            let is_write = call.method() == "storage.Registers.Write";
            let delay = delays.lock().unwrap().as_mut().map(|rng| match rng.random_range(0..2) {
                0 if is_write => rng.random_range(5..50),
                _ => rng.random_range(0..4),
            });
            async move {
                if let Some(delay @ 1..) = delay {
                    sleep(MS * delay).await;
                }
                next.run(call).await
            }
        };

        let server = Server::builder().interceptor(delay).add_service(services).with_incoming(listener);
        let handle = server.handle();
        let serving = tokio::spawn(boxed(async move { server.serve().await.unwrap() }));
        self.nodes.insert(node, Host { disk, faults, running: Some((running, handle, serving)) });
    }

    /// Returns the names of the tables on a stopped node's disk.
    pub fn tables(&self, node: u32) -> Vec<String> {
        let disk = database::on(self.nodes[&node].disk.backend()).unwrap();
        let disk = disk.begin_read().unwrap();
        disk.list_tables().unwrap().map(|table| table.name().to_owned()).collect()
    }

    /// Sets an entry in the `numbers` table on a stopped node's disk.
    pub fn set_number(&self, node: u32, name: &str, number: u64) {
        let disk = database::on(self.nodes[&node].disk.backend()).unwrap();
        let transaction = disk.begin_write().unwrap();
        let numbers = TableDefinition::<&str, u64>::new("numbers");
        transaction.open_table(numbers).unwrap().insert(name, number).unwrap();
        transaction.commit().unwrap();
    }

    /// Removes an entry from the `messages` table on a stopped node's disk.
    pub fn remove_message(&self, node: u32, name: &str) {
        let disk = database::on(self.nodes[&node].disk.backend()).unwrap();
        let transaction = disk.begin_write().unwrap();
        let messages = TableDefinition::<&[u8], &[u8]>::new("messages");
        transaction.open_table(messages).unwrap().remove(name.as_bytes()).unwrap();
        transaction.commit().unwrap();
    }

    /// Starts a node that waits to join the store of the node at `seed`.
    pub fn start_joining(&mut self, node: u32, seed: u32) {
        let builder = Configuration::builder().connector(self.network.from(&address(node)));
        let nodes = builder.timeout(300 * MS).node(seed, address(seed)).connect_lazy().unwrap();
        self.start_with_nodes(node, nodes);
    }

    /// Tries to start a stopped node from the data on its disk, and returns the error message.
    pub fn start_error(&self, node: u32) -> String {
        let id = NodeId::new(node).unwrap();
        let nodes = self.configuration_for(&address(node), node);
        let disk = Disk::on(self.nodes[&node].disk.backend(), id).unwrap();

        let started = Node::start(id, disk, nodes, &View::default(), self.options);
        started.err().unwrap().message().to_owned()
    }

    pub fn copy_disk(&self, node: u32) -> TestDisk {
        TestDisk::with_bytes(self.nodes[&node].disk.bytes())
    }

    /// Replaces a stopped node's disk.
    pub fn set_disk(&mut self, node: u32, disk: TestDisk) {
        self.nodes.get_mut(&node).unwrap().disk = disk;
    }

    /// Erases a stopped node's disk.
    pub fn lose_disk(&mut self, node: u32) {
        self.nodes.remove(&node);
    }
}

fn client_address(client: u32) -> String {
    format!("client{client}:1")
}
