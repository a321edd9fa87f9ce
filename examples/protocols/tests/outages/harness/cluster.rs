//! The cluster that recipes run against.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use futures_util::future::BoxFuture;
use gorums::testing::{Direction, Faults, Network, Traffic};
use gorums::{BoundSystem, Configuration, Health, Server, ServerHandle, System};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::faults::{self, Fault};

const ROUND_TRIP: Duration = Duration::from_millis(10);
const BITS_PER_SECOND: u64 = 10_000_000_000;
/// Long enough for the nodes to connect and elect a leader.
const START_TIME: Duration = Duration::from_secs(1);
/// The longest reconnect backoff, plus time to catch up.
pub(super) const RECOVERY_TIME: Duration = Duration::from_secs(8);
/// The default number of callers in a crowd.
const CROWD: usize = 30;
/// The time after which gorums has stopped its idle workers and timers.
const IDLE_TIME: Duration = Duration::from_secs(15);
const CLIENT: &str = "client";

/// Where the callers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Client,
    /// The callers run in the last node's process, so that node is their local node.
    Member,
}

/// The members of a system on an in-memory network.
pub(crate) struct Cluster {
    /// The configuration that the callers use.
    pub(crate) nodes: Configuration,
    pub(crate) network: Network,
    /// The number of callers in a crowd.
    pub(crate) crowd_size: usize,
    /// How many more tasks may be alive after a later outage than after the first one, before they count as
    /// leaked. The default allows one handler per node.
    pub(crate) spare_tasks: usize,
    pub(super) place: Place,
    pub(super) operation_count: Cell<u64>,
    size: u32,
    program: Box<dyn Fn(BoundSystem) -> BoxFuture<'static, ()>>,
    processes: RefCell<BTreeMap<u32, Process>>,
    fault: watch::Sender<Option<(Fault, u32)>>,
    /// The maximum number of tasks that may remain after an outage.
    task_limit: OnceCell<usize>,
}

struct Process {
    task: JoinHandle<()>,
    server: ServerHandle,
    members: Configuration,
    traffic: Faults,
}

impl Cluster {
    /// Starts nodes that only serve requests. Each time a node starts, `add_services` is called with the node
    /// and its index.
    pub(crate) async fn serving(
        size: u32,
        place: Place,
        add_services: impl Fn(BoundSystem, usize) -> BoundSystem + 'static,
    ) -> Self {
        let program = move |node: BoundSystem| -> BoxFuture<'static, ()> {
            let index = node.id().get() as usize - 1;
            let system = add_services(node, index).serve();
            Box::pin(async move {
                let _system = system;
                pending::<()>().await;
            })
        };
        Self::running(size, place, Box::new(program)).await
    }

    /// Starts nodes that each run `program`.
    pub(crate) async fn running(
        size: u32,
        place: Place,
        program: Box<dyn Fn(BoundSystem) -> BoxFuture<'static, ()>>,
    ) -> Self {
        let network = Network::new();
        for id in 1..=size {
            for other in (1..id).map(address).chain([CLIENT.to_owned()]) {
                network.between(&address(id), &other).set_link(ROUND_TRIP, BITS_PER_SECOND);
            }
        }

        let fault = watch::Sender::new(None);
        let connector = faults::connector(&network, CLIENT.to_owned(), fault.subscribe());
        let client = Configuration::builder().connector(connector).jitter_seed(0);
        let mut cluster = Self {
            nodes: client.nodes((1..=size).map(address)).connect_lazy().unwrap(),
            network,
            crowd_size: CROWD,
            spare_tasks: size as usize,
            place,
            operation_count: Cell::new(0),
            size,
            program,
            processes: RefCell::default(),
            fault,
            task_limit: OnceCell::new(),
        };

        (1..=size).for_each(|id| cluster.start(id));
        if place == Place::Member {
            cluster.nodes = cluster.processes.get_mut()[&size].members.clone();
        }

        cluster.nodes.wait_connected().await.unwrap();
        sleep(START_TIME).await;
        cluster
    }

    /// Returns each kind of fault for the first two nodes and the last one, except for faults that would also
    /// stop the callers.
    pub(super) fn possible_faults(&self) -> impl Iterator<Item = (Fault, u32)> {
        let remote_count = self.size - u32::from(self.place == Place::Member);
        let faults = [(Fault::Dead, remote_count), (Fault::Hung, remote_count), (Fault::Stuck, self.size)];
        faults.into_iter().flat_map(|(fault, count)| {
            (1..=count).filter(move |id| *id <= 2 || *id == count).map(move |id| (fault, id))
        })
    }

    /// Ends the current fault, and injects `fault` in its place.
    pub(crate) async fn set_fault(&self, fault: Option<(Fault, u32)>) {
        let traffic = |id| self.processes.borrow()[&id].traffic.clone();

        match self.fault.send_replace(fault) {
            Some((Fault::Dead, id)) => self.start(id),
            Some((Fault::Hung | Fault::CannotReceive | Fault::CannotSend, id)) => {
                traffic(id).set_both(Traffic::Forward);
            }
            _ => {}
        }

        match fault {
            Some((Fault::Dead, id)) => self.kill(id).await,
            Some((Fault::Hung, id)) => traffic(id).set_both(Traffic::Hold),
            Some((Fault::CannotReceive, id)) => traffic(id).set(Direction::ToServer, Traffic::Drop),
            Some((Fault::CannotSend, id)) => traffic(id).set(Direction::ToClient, Traffic::Drop),
            Some((Fault::CannotBeDialled | Fault::CannotDial, id)) => traffic(id).reset(),
            _ => {}
        }
    }

    /// Waits for the nodes to recover from an outage, and checks that no tasks have leaked.
    pub(super) async fn recover(&self, outage: &str) {
        let task_count = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        sleep(RECOVERY_TIME).await;
        if self.task_limit.get().is_none_or(|limit| task_count() > *limit) {
            sleep(IDLE_TIME).await;
        }

        let limit = *self.task_limit.get_or_init(|| task_count() + self.spare_tasks);
        assert!(
            task_count() <= limit,
            "{outage}: {} tasks are still running, expected at most {limit}",
            task_count()
        );
    }

    fn start(&self, id: u32) {
        let fault = self.fault.subscribe();
        let connector = faults::connector(&self.network, address(id), fault.clone());
        let server = faults::intercept(Server::builder().health(&Health::new()), id, fault);
        let peers = Configuration::builder().connector(connector).jitter_seed(id.into());
        let system = System::builder().nodes((1..=self.size).map(address)).own(id);

        let listener = self.network.listen(address(id));
        let traffic = listener.faults();
        let node = system.server(server).configuration(peers).with_incoming(listener).unwrap();

        let server = node.server().clone();
        let members = node.configuration().clone();
        let task = tokio::spawn((self.program)(node));
        self.processes.borrow_mut().insert(id, Process { task, server, members, traffic });
    }

    async fn kill(&self, id: u32) {
        let Process { task, server, members, traffic } = self.processes.borrow_mut().remove(&id).unwrap();

        // Replace the listener and drop it, so that new connections are refused.
        drop(self.network.listen(address(id)));
        traffic.reset();
        task.abort();
        tokio::join!(server.abort(), members.abort());
    }
}

pub(super) fn address(id: u32) -> String {
    format!("node{id}:1")
}
