//! Runs a cluster of nodes inside this process.

mod host;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use common::Directory;
use common::diagnosis::Checks;
use common::options::{node, node_list};
use common::processes::init_if_new;
use gorums::membership::{File, Storage, View};
use gorums::{
    Backoff, BoundSystem, Configuration, ConfigurationBuilder, DrainError, Server, System, SystemError,
};
use storage::{Disk, Node, Options};
use tokio::net::TcpListener;

use self::host::Host;
use crate::cli::args::Connection;
use crate::cli::demo::Replica;
use crate::cli::demo::proto::StorageServer;
use crate::cli::failure::Failure;
use crate::cli::interceptors::{self, Interceptor};
use crate::cli::serve::node_id;

/// The initial number of nodes.
const SIZE: u32 = 4;
const ANY_PORT: &str = "127.0.0.1:0";
/// A short backoff, so that peers reconnect to a restarted node almost immediately.
const REDIAL: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_millis(100) };
/// How long a shutdown waits for pending calls. Only calls to a paused node take longer.
const DRAIN: Duration = Duration::from_millis(100);
/// A long keepalive, so that the prompt stays connected to a paused node and can distinguish it from a
/// stopped one.
const KEEPALIVE: Duration = Duration::from_hours(1);

/// A cluster of in-process nodes, listening on free ports. If their data is kept, they reuse the same
/// addresses on the next run, because the member list on disk refers to those addresses.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    /// The ids and addresses of all nodes, including stopped ones.
    nodes: Vec<(u32, String)>,
    running: BTreeMap<u32, Running>,
    data: Directory,
    connection: Connection,
    interceptors: Vec<Interceptor>,
}

#[derive(Debug)]
struct Running {
    member: Member,
    disk: Disk,
    host: Host,
}

/// A node's state, as set by the `stop`, `pause` and `start` commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunState {
    Running,
    Paused,
    Stopped,
}

impl RunState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopped => "stopped",
        }
    }
}

impl LocalCluster {
    pub(crate) async fn start(
        connection: Connection,
        interceptors: Vec<Interceptor>,
        data: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let data = Directory::new(data, "storage");
        let mut this = Self { nodes: Vec::new(), running: BTreeMap::new(), data, connection, interceptors };

        let known = this.load()?;
        let is_new = known.is_none();
        let known = known.unwrap_or_else(|| (1..=SIZE).map(|id| (id, ANY_PORT.to_owned())).collect());

        let mut nodes = Vec::new();
        let mut listeners = Vec::new();
        for (id, address) in known {
            let listener = listen(&address).await?;
            nodes.push((id, listener.local_addr()?.to_string()));
            listeners.push((id, listener));
        }
        init_if_new(&nodes, &this.data, &Disk::FILES)?;
        this.save(&nodes)?;
        this.nodes = nodes;

        for (id, listener) in listeners {
            this.serve(id, listener, this.open(id)?)?;
        }

        // Wait for readiness only if the store is new. In an existing store, the members are ready
        // immediately, and nodes that have left never become ready.
        for Running { member, .. } in this.running.values().filter(|_| is_new) {
            member.node.ready().await;
        }
        Ok(this)
    }

    /// Loads the node ids and addresses that an earlier run saved in the directory.
    fn load(&self) -> Result<Option<Vec<(u32, String)>>, Failure> {
        let (path, mut file) = self.addresses();
        let text = file.load().map_err(|error| error.to_string());
        let nodes = text.and_then(|text| {
            text.map(|text| String::from_utf8_lossy(&text).split(',').map(node).collect()).transpose()
        });
        nodes.map_err(|reason| Failure::Addresses { path, reason })
    }

    fn save(&self, nodes: &[(u32, String)]) -> Result<(), Failure> {
        let (path, mut file) = self.addresses();
        let saved = file.save(node_list(nodes.iter().cloned()).as_bytes());
        saved.map_err(|error| Failure::Addresses { path, reason: error.to_string() })
    }

    fn addresses(&self) -> (PathBuf, File) {
        let path = self.data.path().join("nodes");
        (path.clone(), File::new(path))
    }

    fn options(&self) -> ConfigurationBuilder {
        Configuration::builder().timeout(self.connection.timeout).backoff(REDIAL)
    }

    /// Returns a client configuration that contains all nodes.
    pub(crate) fn connect(&self) -> Result<Configuration, Failure> {
        let options = self.options().drain_timeout(DRAIN).keepalive(KEEPALIVE, KEEPALIVE);
        Ok(options.node_map(self.nodes.clone()).connect_lazy()?)
    }

    fn open(&self, id: u32) -> Result<Disk, Failure> {
        let id = node_id(id)?;
        Ok(Disk::open(self.data.path().join(id.to_string()), id)?)
    }

    fn serve(&mut self, id: u32, listener: TcpListener, disk: Disk) -> Result<(), Failure> {
        let initial_members = self.nodes.iter().filter(|(id, _)| *id <= SIZE).cloned();
        let initial_members = if id <= SIZE { View::first(initial_members) } else { View::default() };

        let system = System::builder()
            .own(id)
            .node_map(self.nodes.clone())
            .server(interceptors::add(Server::builder().drain_timeout(DRAIN), &self.interceptors))
            .configuration(self.options().drain_timeout(Duration::ZERO));

        let host = Host::new()?;
        let member = {
            let _runtime = host.handle.enter();
            let bound = system.with_listener(listener.into_std()?)?;
            let bound = bound.add_service(Checks::new(disk.monitor(), disk.setup(), None).service());
            Member::serve(bound, disk.clone(), &initial_members, Options::default())?
        };

        self.running.insert(id, Running { member, disk, host });
        Ok(())
    }

    /// Starts a new node that is not a member yet, and returns its address. If the node already exists, only
    /// returns its address.
    pub(crate) async fn add(&mut self, id: u32) -> Result<String, Failure> {
        if let Some(address) = self.address(id) {
            return Ok(address.to_owned());
        }

        let listener = listen(ANY_PORT).await?;
        let disk = self.open(id)?;
        let address = listener.local_addr()?.to_string();

        self.nodes.push((id, address.clone()));
        self.save(&self.nodes)?;
        self.serve(id, listener, disk)?;
        Ok(address)
    }

    fn address(&self, id: u32) -> Option<&str> {
        self.nodes.iter().find(|(known, _)| *known == id).map(|(_, address)| address.as_str())
    }

    pub(crate) fn state(&self, id: u32) -> RunState {
        match self.running.get(&id) {
            Some(running) if running.host.is_paused() => RunState::Paused,
            Some(_) => RunState::Running,
            None => RunState::Stopped,
        }
    }

    /// Freezes a running node. Its connections stay open.
    pub(crate) async fn pause(&mut self, id: u32) {
        if let Some(running) = self.running.get_mut(&id) {
            running.host.pause().await;
        }
    }

    /// Shuts a node down. It keeps its directory and its address.
    pub(crate) async fn stop(&mut self, id: u32) {
        let Some(Running { member, disk: _disk, mut host }) = self.running.remove(&id) else { return };
        host.resume();
        if let Err(error) = member.stop_without_warning().await {
            tracing::error!("node {id} did not shut down cleanly: {error:#}");
        }
        host.shutdown().await;
    }

    /// Resumes a paused node or restarts a stopped one. Returns the number of keys for which it was behind
    /// its peers.
    pub(crate) async fn resume(&mut self, id: u32) -> Result<usize, Failure> {
        let mut behind = self.keys_behind(id)?;
        if let Some(running) = self.running.get_mut(&id) {
            running.host.resume();
        } else if let Some(address) = self.address(id) {
            let listener = listen(address).await?;
            let disk = self.open(id)?;
            behind = self.compare(&disk)?;
            self.serve(id, listener, disk)?;
        }
        Ok(behind)
    }

    /// Returns the number of keys for which a node is behind its peers, or 0 if it is stopped.
    pub(crate) fn keys_behind(&self, id: u32) -> Result<usize, Failure> {
        self.running.get(&id).map_or(Ok(0), |running| self.compare(&running.disk))
    }

    fn compare(&self, disk: &Disk) -> Result<usize, Failure> {
        // Compare only with current members. A former member may still hold keys that the store has since
        // deleted, and whose tombstones have been removed.
        let is_member = |other: &&Running| other.member.node.reporter()().is_ok_and(|status| status.ready);
        let members = self.running.values().filter(is_member).map(|other| &other.disk);
        disk.keys_behind(members).map_err(|status| Failure::Stopped(status.message().to_owned()))
    }

    /// Stops all nodes.
    pub(crate) async fn shutdown(mut self) {
        for (id, _) in self.nodes.clone() {
            self.stop(id).await;
        }
    }
}

pub(crate) async fn listen(address: &str) -> Result<TcpListener, Failure> {
    let failed = |error| Failure::Listen { address: address.to_owned(), error };
    common::listener::bind(address).await.map_err(failed)
}

/// A node that serves both the store and the demo service.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) system: System,
    pub(crate) node: Node,
}

impl Member {
    pub(crate) fn serve(
        bound: BoundSystem,
        disk: Disk,
        initial_members: &View,
        options: Options,
    ) -> Result<Self, Failure> {
        let id = bound.id();
        let nodes = bound.configuration().clone();
        let started = Node::start(id, disk, nodes.clone(), initial_members, options);
        let (node, services) = started.map_err(|status| Failure::Stopped(status.message().to_owned()))?;

        let demo = StorageServer::new(Replica::new(id, nodes));
        Ok(Self { system: bound.add_service(demo).add_service(services).serve(), node })
    }

    /// Shuts the node down gracefully, and closes its database file. Unfinished requests are only logged: their
    /// callers get errors, and everything that the node has acknowledged is on disk.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        let stopped = self.system.stop().await;
        self.node.stop().await;
        ignore_unfinished_work(stopped)
    }

    /// Like [`stop`](Self::stop), for a demo node. It does not wait for its peers, so unfinished background calls
    /// are to be expected.
    async fn stop_without_warning(self) -> Result<(), Failure> {
        let stopped = self.system.try_stop().await;
        self.node.stop().await;
        ignore_unfinished_work(stopped)
    }
}

fn ignore_unfinished_work(stopped: Result<(), SystemError>) -> Result<(), Failure> {
    match stopped {
        Err(SystemError::Stop(cause)) if cause.is::<DrainError>() => Ok(()),
        stopped => Ok(stopped?),
    }
}
