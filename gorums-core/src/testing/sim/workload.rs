//! A ready test: clients, faults, a history, and a calm phase that demands progress.

mod client;
mod outages;
mod progress;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::client::Client;
use self::client::HABITS;
use self::outages::OutagePhase;
use self::progress::{Progress, ProgressCheck};
use super::history::{History, Model};
use super::host::{Host, Result};
use super::nemesis::Nemesis;
use super::script::{DynAsyncFn, Sim};
use super::world::Problem;

/// Time for over a dozen bursts of faults, and for single faults that outlast the default timeout of a call.
const DEFAULT_FAULTY_TIME: Duration = Duration::from_secs(12);
/// With default settings, this is ample time to notice a dead connection, to back off, and to connect again.
const DEFAULT_RECOVERY_TIME: Duration = Duration::from_secs(60);

/// Tests a service against the [`Model`] `M`, using clients with different access patterns. Requires the
/// `linearizability` feature.
///
/// The clients run operations while a [`Nemesis`] causes faults. In the *calm phase* that follows, each kind of
/// operation must succeed on every client that uses it. The final history must be linearizable. To also require
/// progress while nodes are down, call [`tolerates`](Self::tolerates).
///
/// ```
/// # use gorums::testing::sim::{Model, Sim, Workload};
/// # #[derive(Clone, Debug)] enum Op { Read, Write(u64) }
/// # #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)] struct Register;
/// # impl Model for Register { type Op = Op; type Output = (); fn apply(&mut self, _: &Op) {} }
/// # async fn execute(_: &gorums::Configuration, _: Op) -> Result<(), gorums::QuorumError> { Ok(()) }
/// # async fn script(sim: Sim) {
/// // .. add the nodes
/// let workload = Workload::<Register>::new().read(|_| Op::Read).write(Op::Write).tolerates(1);
/// sim.workload(workload, async |client| {
///     let nodes = client.host().configuration().connect_lazy()?;
///     client.run(async |op| execute(&nodes, op).await).await
/// })
/// .await;
/// # }
/// ```
#[must_use = "pass it to `Sim::workload`"]
pub struct Workload<M: Model> {
    reads: Vec<Generator<M>>,
    writes: Vec<Generator<M>>,
    clients: usize,
    nemesis: Nemesis,
    recovery_time: Duration,
    tolerated: usize,
}

/// Makes an operation of one kind from a unique number.
type Generator<M> = Box<dyn Fn(u64) -> <M as Model>::Op>;

impl<M: Model> Workload<M> {
    /// Creates a workload of six clients, with 12 s of faults of all kinds. Add at least one kind of operation.
    pub fn new() -> Self {
        Self {
            reads: Vec::new(),
            writes: Vec::new(),
            clients: HABITS.len(),
            nemesis: Nemesis::during(DEFAULT_FAULTY_TIME),
            recovery_time: DEFAULT_RECOVERY_TIME,
            tolerated: 0,
        }
    }

    /// Adds a kind of operation that never changes the model. `make` receives a number, as in [`write`](Self::write).
    pub fn read(mut self, make: impl Fn(u64) -> M::Op + 'static) -> Self {
        self.reads.push(Box::new(make));
        self
    }

    /// Adds a kind of operation that may change the model. `make` receives the operation's number, counted from 1 across all
    /// clients. Write that number, so that each value identifies its write. Choose keys with [`random`](super::random).
    pub fn write(mut self, make: impl Fn(u64) -> M::Op + 'static) -> Self {
        self.writes.push(Box::new(make));
        self
    }

    /// Sets the number of clients. Roles are assigned in this order, round-robin: mostly writes, only reads, mixed,
    /// occasional reads, occasional mixed, and rare reads. With two clients, only one writes, unless the workload has
    /// no reads. All clients are busiest when a fault begins or ends.
    pub fn clients(mut self, count: usize) -> Self {
        self.clients = count;
        self
    }

    /// Sets which faults are injected, and for how long.
    pub fn nemesis(mut self, nemesis: Nemesis) -> Self {
        self.nemesis = nemesis;
        self
    }

    /// Tests that the service keeps working while up to `failed_nodes` nodes are unavailable. The default is 0, which skips this test.
    ///
    /// This adds three *outages* between the nemesis and the calm phase. An outage crashes nodes, pauses them, isolates them, or
    /// cuts them off from their peers and one writing client. It lasts until a new operation of each kind has succeeded
    /// on some client. The nodes then return while the clients are still active. The run fails if progress takes longer
    /// than [`recovery_time`](Self::recovery_time).
    ///
    /// If several clients only read, one of them stays idle until writes succeed during the outage, so that it still sends
    /// its next read to the old leader.
    ///
    /// In every tenth seed, the last outage lasts at least half the recovery time (capped at 5 minutes), and only
    /// operations started after that point count. This catches a service that works only until a lease expires.
    ///
    /// Two of the outages include the node that sends the most messages, which is usually the leader. The third outage's target
    /// rotates with the seed. All respect the nemesis's [`only`](Nemesis::only), [`without`](Nemesis::without),
    /// [`among`](Nemesis::among) and [`max_down`](Nemesis::max_down). Its [`lose_disks`](Nemesis::lose_disks) and
    /// [`skew_clocks`](Nemesis::skew_clocks) apply to the affected nodes.
    ///
    /// The following nodes count toward `failed_nodes`, so an outage takes out fewer others, or ends early:
    ///
    /// - [twins](Sim::twins);
    /// - nodes that have exited, or that the script has crashed or paused;
    /// - nodes that the script has cut off from all their peers, and nodes at either end of any other link that it has cut;
    /// - restarted nodes that have yet to call [`Host::recovered`], if the test uses that method or `max_down`.
    ///
    /// Before each outage, the workload waits until operations succeed. It then gives the nodes 2 s to rejoin, or as long as the
    /// longest outage so far if that is more.
    pub fn tolerates(mut self, failed_nodes: usize) -> Self {
        self.tolerated = failed_nodes;
        self
    }

    /// Sets how long the calm phase may take, and how long the service may take to make progress during or after an
    /// [outage](Self::tolerates). The default is 60 s.
    pub fn recovery_time(mut self, limit: Duration) -> Self {
        self.recovery_time = limit;
        self
    }

    fn no_recovery(&self, stuck: &str) -> Problem {
        let limit = self.recovery_time;
        Problem::new(
            "no recovery",
            format!("the service has not recovered within {limit:?} after the last fault:{stuck}"),
        )
    }
}

impl<M: Model> Default for Workload<M> {
    fn default() -> Self {
        Self::new()
    }
}

impl_debug! { Workload<M: Model>, |workload| clients = workload.clients, nemesis = workload.nemesis }

/// The state that all clients of a workload share.
struct Shared<M: Model> {
    workload: Workload<M>,
    history: History<M>,
    is_calm: Cell<bool>,
    /// Its one permit is held during an operation, in the seeds in which the clients take turns.
    turn: Semaphore,
    last_client_id: Cell<u32>,
    /// By the index of the client.
    progress: RefCell<Vec<Progress>>,
    /// The latest check of the outage phase.
    check: RefCell<Rc<ProgressCheck>>,
    /// The index of the reader that sits out the current outage, and the signal for it to continue.
    idle_reader: RefCell<Option<(usize, CancellationToken)>>,
}

impl Sim {
    /// Runs a workload against the nodes added so far, and returns its history after the calm phase. Requires the
    /// `linearizability` feature.
    ///
    /// `program` runs on each client's host. It connects, and then calls [`Client::run`]. The trace includes
    /// [all details](Self::trace_details).
    ///
    /// # Panics
    ///
    /// Panics if there are no nodes, clients or kinds of operation, if the workload [tolerates](Workload::tolerates)
    /// the failure of all nodes, or if it is the run's second workload.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the clients may never stop.
    pub async fn workload<M: Model>(
        &self,
        workload: Workload<M>,
        program: impl AsyncFn(Client<M>) -> Result + 'static,
    ) -> History<M> {
        self.run_workload(workload, Box::new(program)).await
    }

    async fn run_workload<M: Model>(
        &self,
        workload: Workload<M>,
        program: Box<dyn DynAsyncFn<Client<M>, Result>>,
    ) -> History<M> {
        let (count, kinds) = (workload.clients, workload.reads.len() + workload.writes.len());
        assert!(
            !self.hosts().is_empty(),
            "the workload has nothing to test: add the nodes before you await it"
        );
        assert!(count > 0, "the workload has no client: pass at least 1 to `Workload::clients`");
        assert!(
            kinds > 0,
            "the workload has no operation: add some with `Workload::read` and `Workload::write`"
        );
        let (tolerated, nodes) = (workload.tolerated, self.hosts()[0].nodes().len());
        assert!(
            tolerated == 0 || tolerated < nodes,
            "no service tolerates {tolerated} failed nodes out of {nodes}: pass less to `Workload::tolerates`, or add nodes with `Sim::node`"
        );
        let is_first = self.world.state.lock().coverage.returned_under_faults.replace(0).is_none();
        assert!(is_first, "a run can have only one workload: give the other one a simulation of its own");
        self.trace_details();
        let shared = Rc::new(Shared {
            workload,
            history: self.history(),
            is_calm: Cell::new(false),
            turn: Semaphore::new(1),
            last_client_id: Cell::new(0),
            progress: RefCell::new(vec![Progress::default(); count]),
            check: RefCell::default(),
            idle_reader: RefCell::default(),
        });
        let program = Rc::new(program);
        let add_client = |index: usize| {
            let (shared, program) = (shared.clone(), program.clone());
            self.client(format!("client{}", index + 1), async move |host| {
                if host.world.reduction.idle_clients.contains(&(index + 1)) {
                    shared.progress.borrow_mut()[index].is_done = true;
                    return Ok(());
                }
                program.start(Client::new(host, index, shared.clone())).await
            })
        };
        let clients: Vec<_> = (0..count).map(add_client).collect();

        self.nemesis(shared.workload.nemesis.clone().for_workload(count)).await;
        let returned = shared.history.returned();
        self.world.state.lock().coverage.returned_under_faults = Some(returned);

        let outages = OutagePhase { sim: self, shared: &shared, clients: &clients };
        if let Err(problem) = outages.run().await {
            self.world.fail(problem);
            return shared.history.clone();
        }

        self.world.announce("the calm phase begins");
        shared.is_calm.set(true);
        let limit = shared.workload.recovery_time;
        // The progress of the clients tells whether they have made it.
        let _ = timeout(limit, join_all(clients.iter().map(Host::finished))).await;
        let progress = shared.progress.borrow();
        let stuck = clients.iter().zip(&*progress).filter(|(_, progress)| !progress.is_done);
        let lines: Vec<_> = stuck.map(|(host, progress)| format!("\n  {host} {progress}")).collect();
        if !lines.is_empty() {
            self.world.fail(shared.workload.no_recovery(&lines.concat()));
        }
        shared.history.clone()
    }
}
