//! The test topology: two servers, each behind a relay or proxy, and two processes that dial both.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use gorums_core::testing::Network;
use gorums_core::{Configuration, MetadataMap, Server, ServerHandle, System};
use tokio::task::JoinHandle;

use crate::route::{Front, Route};
use crate::service::{Journal, Tags};

const SERVERS: [u32; 2] = [1, 2];
const DIALLERS: [u32; 2] = [11, 12];

/// Determines which processes make the calls, and which handle them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Client,
    Member,
    BackToClient,
    BackToMember,
}

impl Role {
    pub const ALL: [Self; 4] = [Self::Client, Self::Member, Self::BackToClient, Self::BackToMember];

    pub fn calls_back(self) -> bool {
        matches!(self, Self::BackToClient | Self::BackToMember)
    }

    pub fn callees(self) -> [u32; 2] {
        if self.calls_back() { DIALLERS } else { SERVERS }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The diallers' connections break.
    Reconnect,
    /// The diallers receive GOAWAY, as they would when a proxy is reloaded.
    GoAway,
    /// The processes that handle calls shut down gracefully and restart.
    Shutdown,
}

enum Process {
    Server(ServerHandle, JoinHandle<()>),
    Client(Configuration),
    Member(Box<System>),
}

pub struct World {
    pub journal: Arc<Journal>,
    role: Role,
    route: Route,
    network: Network,
    fronts: BTreeMap<String, Arc<Front>>,
    processes: RefCell<BTreeMap<u32, Process>>,
}

impl World {
    pub fn start(role: Role, route: Route) -> Self {
        let network = Network::new();
        let fronts = SERVERS
            .map(|id| (format!("front:{id}"), Front::new(route, &network, &format!("node:{id}"))))
            .into();
        let world =
            Self { journal: Arc::default(), role, route, network, fronts, processes: RefCell::default() };
        SERVERS.into_iter().chain(DIALLERS).for_each(|id| world.start_process(id));
        world
    }

    fn start_process(&self, id: u32) {
        let service = Tags { node: id, role: self.role, journal: self.journal.clone() };
        let address = format!("node:{id}");
        let listener = self.network.listen(&address);

        let servers = SERVERS.map(|id| (id, format!("front:{id}")));
        let mut metadata = MetadataMap::new();
        metadata.insert("name", id.into());
        let fronts = self.fronts.clone();
        let connector = move |address: Arc<str>| fronts[&*address].clone().connect();
        let dialler = Configuration::builder().connector(connector).metadata(metadata).jitter_seed(id.into());

        let process = if SERVERS.contains(&id) {
            let server = Server::builder().membership(id, SERVERS.into_iter().chain(DIALLERS)).unwrap();
            let (handle, serving) = self.route.serve(server.add_service(service), listener);
            Process::Server(handle, serving)
        } else if matches!(self.role, Role::Member | Role::BackToMember) {
            let system = System::builder().own(id).node_map(servers).node(id, address).configuration(dialler);
            Process::Member(Box::new(system.with_incoming(listener).unwrap().add_service(service).serve()))
        } else {
            let dialler = if self.role.calls_back() { dialler.serve_callbacks(service) } else { dialler };
            let nodes = dialler.node_map(servers).connect_lazy().unwrap();
            let eager = nodes.clone();
            tokio::spawn(async move { eager.wait_connected().await });
            Process::Client(nodes)
        };

        self.processes.borrow_mut().insert(id, process);
    }

    /// Returns each caller's id and the nodes that it can currently call.
    pub fn callers(&self) -> [(u32, Configuration); 2] {
        let callers = if self.role.calls_back() { SERVERS } else { DIALLERS };
        callers.map(|id| {
            let nodes = match &self.processes.borrow()[&id] {
                Process::Server(server, _) if self.role == Role::BackToClient => server.clients(),
                Process::Server(server, _) => server.peers(),
                Process::Client(nodes) => nodes.clone(),
                Process::Member(system) => system.configuration().clone(),
            };
            (id, nodes.without([id]))
        })
    }

    pub async fn trigger(&self, event: Event) {
        match event {
            Event::Reconnect => self.fronts.values().for_each(|front| front.cut()),
            Event::GoAway => self.fronts.values().for_each(|front| front.go_away()),
            Event::Shutdown => drop(join_all(self.role.callees().map(|id| self.restart(id))).await),
        }
    }

    async fn restart(&self, id: u32) {
        let process = self.processes.borrow_mut().remove(&id).unwrap();
        match process {
            Process::Server(server, serving) => {
                server.shutdown().await;
                serving.await.unwrap();
            }
            Process::Client(nodes) => nodes.close().await,
            Process::Member(system) => system.stop().await.unwrap(),
        }

        self.start_process(id);
    }

    /// Checks that each dialler has exactly one connection to each server, and that none of those connections
    /// has received GOAWAY.
    pub fn check_connections(&self) -> Result<(), String> {
        let open: Vec<_> = self.fronts.values().map(|front| front.connections()).collect();
        if open == [[DIALLERS.len(); 2]; SERVERS.len()] {
            Ok(())
        } else {
            Err(format!("open connections, and those without GOAWAY: {open:?}"))
        }
    }
}
