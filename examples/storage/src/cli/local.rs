//! Nodes in this process.

use std::path::PathBuf;
use std::time::Duration;

use common::Directory;
use common::options::{node, node_list};
use gorums::membership::{File, Storage, View};
use gorums::{BoundSystem, Configuration, Server, System, SystemBuilder};
use storage::{Disk, Node, Options};
use tokio::net::TcpListener;

use crate::cli::args::Connection;
use crate::cli::demo::Replica;
use crate::cli::demo::proto::StorageServer;
use crate::cli::failure::Failure;
use crate::cli::interceptors::{self, Interceptor};

/// The initial number of nodes.
const SIZE: u32 = 4;
const ANY_PORT: &str = "127.0.0.1:0";

/// Nodes in this process, on free ports. If their data is kept, they have the same addresses the next time, because the members
/// on their disks have them.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    members: Vec<Member>,
    data: Directory,
    connection: Connection,
    interceptors: Vec<Interceptor>,
}

impl LocalCluster {
    pub(crate) async fn start(
        connection: Connection,
        interceptors: Vec<Interceptor>,
        data: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let data = Directory::new(data, "storage");
        let mut this = Self { members: Vec::new(), data, connection, interceptors };
        let known = this.load()?;
        let is_new = known.is_none();
        let known = known.unwrap_or_else(|| (1..=SIZE).map(|id| (id, ANY_PORT.to_owned())).collect());
        let (mut nodes, mut listeners) = (Vec::new(), Vec::new());
        for (id, address) in known {
            let listener = listen(&address).await?;
            nodes.push((id, listener.local_addr()?.to_string()));
            listeners.push(listener);
        }
        this.save(&nodes)?;
        let founders = View::first(nodes.iter().filter(|(id, _)| *id <= SIZE).cloned());
        for ((id, _), listener) in nodes.iter().zip(listeners) {
            let system = this.options(System::builder().own(*id).node_map(nodes.clone()));
            let founders = if *id <= SIZE { &founders } else { &View::default() };
            this.serve(system.with_listener(listener)?, founders)?;
        }
        // Later, some nodes may have left, and the others are ready at once.
        for member in this.members.iter().filter(|_| is_new) {
            member.node.ready().await;
        }
        Ok(this)
    }

    /// The ids and addresses of the nodes that have used the directory before.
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
        // This syncs a new directory into its parent.
        let saved = common::format::prepare_directory(&self.data.path().join("1"), &["storage.redb"]);
        let saved = saved.and_then(|()| file.save(node_list(nodes.iter().cloned()).as_bytes()));
        saved.map_err(|error| Failure::Addresses { path, reason: error.to_string() })
    }

    fn addresses(&self) -> (PathBuf, File) {
        let path = self.data.path().join("nodes");
        (path.clone(), File::new(path))
    }

    fn options(&self, system: SystemBuilder) -> SystemBuilder {
        // The nodes stop together, so none needs to wait with calls for the others.
        let configuration =
            Configuration::builder().timeout(self.connection.timeout).drain_timeout(Duration::ZERO);
        system.server(interceptors::add(Server::builder(), &self.interceptors)).configuration(configuration)
    }

    fn serve(&mut self, bound: BoundSystem, founders: &View) -> Result<(), Failure> {
        let disk = Disk::open(self.data.path().join(bound.id().to_string()), bound.id())?;
        self.members.push(Member::serve(bound, disk, founders, Options::default())?);
        Ok(())
    }

    /// Starts another node, which is not a member yet. Returns its address. Does nothing if the node already runs.
    pub(crate) async fn add(&mut self, id: u32) -> Result<String, Failure> {
        if let Some((_, address)) = self.members().into_iter().find(|(known, _)| *known == id) {
            return Ok(address);
        }
        let listener = listen(ANY_PORT).await?;
        let address = listener.local_addr()?.to_string();
        let nodes = [self.members(), vec![(id, address.clone())]].concat();
        let system = self.options(System::builder().own(id).node_map(nodes.clone()));
        let bound = system.with_listener(listener)?;
        self.save(&nodes)?;
        self.serve(bound, &View::default())?;
        Ok(address)
    }

    /// Whether the data is deleted at the end.
    pub(crate) fn is_temporary(&self) -> bool {
        self.data.is_temporary()
    }

    /// The ids and addresses of the nodes.
    pub(crate) fn members(&self) -> Vec<(u32, String)> {
        let systems = self.members.iter().map(|member| &member.system);
        systems.map(|system| (system.id().get(), system.address().to_owned())).collect()
    }

    /// Stops all nodes.
    pub(crate) async fn shutdown(self) {
        for member in self.members {
            if let Err(error) = member.stop().await {
                tracing::error!("a node did not shut down cleanly: {error:#}");
            }
        }
    }
}

pub(crate) async fn listen(address: &str) -> Result<TcpListener, Failure> {
    let failed = |error| Failure::Listen { address: address.to_owned(), error };
    TcpListener::bind(address).await.map_err(failed)
}

/// A node that serves the store, and the service of the demonstration.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) system: System,
    pub(crate) node: Node,
}

impl Member {
    pub(crate) fn serve(
        bound: BoundSystem,
        disk: Disk,
        founders: &View,
        options: Options,
    ) -> Result<Self, Failure> {
        let (id, nodes) = (bound.id(), bound.configuration().clone());
        let started = Node::start(id, disk, nodes.clone(), founders, options);
        let (node, services) = started.map_err(|status| Failure::Stopped(status.message().to_owned()))?;
        let demo = StorageServer::new(Replica::new(id, nodes));
        Ok(Self { system: bound.add_service(demo).add_service(services).serve(), node })
    }

    /// Shuts it down cleanly, and closes its file.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.system.stop().await?;
        self.node.stop().await;
        Ok(())
    }
}
