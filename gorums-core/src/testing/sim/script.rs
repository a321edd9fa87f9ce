//! The API that a simulation's script uses to add hosts and control the network.

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;

use super::host::{Host, Result};
use super::links::Cause;
use super::trace::{HostId, Trace};
use super::world::{HostState, Problem, Role, World};
use crate::id::{AsNodeId, NodeId};
use crate::testing::Traffic;

/// A function that starts a host's program.
pub(super) type Program = Rc<dyn Fn(Host) -> LocalBoxFuture<'static, Result>>;

/// The script's handle to a simulation run.
///
/// When the script returns, the run waits for all [clients](Self::client), and then checks its histories.
/// A panic fails the run, whether in the script, a handler or a task. To let a handler panic on purpose, use
/// [`std::panic::resume_unwind`].
#[derive(Clone)]
pub struct Sim {
    pub(super) world: Arc<World>,
    local: Rc<RefCell<Local>>,
}

/// The parts of a run that never leave its thread.
#[derive(Default)]
struct Local {
    /// The hosts' programs, indexed by host id.
    programs: Vec<Program>,
    final_checks: Vec<Box<dyn FnOnce() -> Option<Problem>>>,
    log_capture: Option<tracing::dispatcher::DefaultGuard>,
}

impl Sim {
    pub(super) fn new(world: Arc<World>) -> Self {
        Self { world, local: Rc::default() }
    }

    /// The seed of this run.
    pub fn seed(&self) -> u64 {
        self.world.seed
    }

    /// Adds the node with this id, and starts it when the script next waits.
    ///
    /// `program` runs every time the node starts. State that it captures survives a crash, like a disk; state
    /// that it creates is lost. When it returns, the host stops with all its tasks, like a process. If it
    /// returns an error, the simulation fails.
    ///
    /// # Panics
    ///
    /// Panics if the id is 0 or in use.
    #[track_caller]
    pub fn node(&self, id: impl AsNodeId, program: impl AsyncFn(Host) -> Result + 'static) -> Host {
        let id = node_id(id);
        self.add(&format!("node{id}"), Role::Node(id), shared(Box::new(program)))
    }

    /// Adds a node twice, with the same id, address and program, to test a protocol that tolerates Byzantine
    /// nodes.
    ///
    /// Every other host talks to only one of the copies, which the seed chooses. Both copies are honest, but
    /// together they tell different peers different things, as a Byzantine node would ("Twins: BFT Systems
    /// Made Robust", Bano et al., 2021). Use [`Host::is_twin`] to give each copy its own disk or input.
    ///
    /// Both copies share the variables that `program` captures, and never hear each other. The nemesis may
    /// switch a host over to the other copy. A failure report lists the hosts that heard each copy.
    ///
    /// A host that talks to one copy rarely gets two proposals in the same round, so use
    /// [`explore`](super::Simulation::explore) to find a voter that votes twice. It lets both copies call the
    /// same host, whose own calls still go to one of them.
    ///
    /// # Panics
    ///
    /// Panics if the id is 0 or in use.
    #[track_caller]
    pub fn twins(&self, id: impl AsNodeId, program: impl AsyncFn(Host) -> Result + 'static) -> [Host; 2] {
        let id = node_id(id);
        let program = shared(Box::new(program));

        let first = self.add(&format!("node{id}"), Role::Node(id), program.clone());
        let second = self.add(&format!("node{id}-twin"), Role::Twin(id), program);
        self.world.links.lock().add_twins([first.id, second.id]);
        [first, second]
    }

    /// Adds a client, in the same way as a [node](Self::node). The run continues until all client programs
    /// have returned.
    ///
    /// # Panics
    ///
    /// Panics if the name is in use.
    #[track_caller]
    pub fn client(&self, name: impl Display, program: impl AsyncFn(Host) -> Result + 'static) -> Host {
        self.add(&name.to_string(), Role::Client, shared(Box::new(program)))
    }

    /// Adds a non-node host, such as a proxy or a service that the nodes use. The run does not wait for it.
    ///
    /// A workload's outages only hit it if you pass it to `Workload::tolerates_among`.
    ///
    /// # Panics
    ///
    /// Panics if the name is in use.
    #[track_caller]
    pub fn host(&self, name: impl Display, program: impl AsyncFn(Host) -> Result + 'static) -> Host {
        self.add(&name.to_string(), Role::Other, shared(Box::new(program)))
    }

    #[track_caller]
    fn add(&self, name: &str, role: Role, program: Program) -> Host {
        let is_taken = self.hosts().iter().any(|host| host.name() == name);
        assert!(
            !is_taken,
            "the simulation already has a host called {name}: give each host a unique name or id"
        );

        let id = self.world.trace.lock().add_host(name);
        self.local.borrow_mut().programs.push(program);
        self.world.activity.lock().clients.extend((role == Role::Client).then_some(id));
        self.world.links.lock().set_name(name, id);
        self.world.state.lock().hosts.push(HostState { name: name.into(), role, ..HostState::default() });

        let host = Host::new(&self.world, id);
        host.start();
        host
    }

    /// All hosts, in the order they were added.
    pub fn hosts(&self) -> Vec<Host> {
        let count = self.world.state.lock().hosts.len();
        (0..count).map(|index| Host::new(&self.world, HostId(index))).collect()
    }

    pub(super) fn hosts_where(&self, filter: impl FnMut(&Host) -> bool) -> Vec<Host> {
        self.hosts().into_iter().filter(filter).collect()
    }

    /// Waits until all client programs have returned. It does not wait for a client that has crashed.
    pub async fn join_clients(&self) {
        while !self.running_clients().is_empty() {
            self.world.host_finished.notified().await;
        }
    }

    pub(super) fn running_clients(&self) -> Vec<Host> {
        self.hosts_where(|host| host.is_client() && host.is_up())
    }

    /// Sets how traffic from one host to another is treated, until [`heal`](Self::heal). The other direction
    /// is unaffected.
    pub fn set_traffic(&self, from: &Host, to: &Host, traffic: Traffic) {
        self.world.announce(format_args!("from {from} to {to}: {traffic:?}"));
        self.world.links.lock().disturb(from.id, to.id, traffic, Cause::Script);
    }

    /// Cuts the link between two hosts in both directions, until [`heal`](Self::heal). Neither host is
    /// notified.
    pub fn cut(&self, first: &Host, second: &Host) {
        self.partition([first], [second]);
    }

    /// Cuts all of a host's links, until [`heal`](Self::heal).
    pub fn isolate(&self, host: &Host) {
        self.partition([host], self.hosts().iter().filter(|other| *other != host));
    }

    /// Cuts all links between two groups of hosts, until [`heal`](Self::heal).
    pub fn partition<'a>(
        &self,
        first: impl IntoIterator<Item = &'a Host>,
        second: impl IntoIterator<Item = &'a Host>,
    ) {
        let first: Vec<_> = first.into_iter().collect();
        let second: Vec<_> = second.into_iter().collect();
        self.world.announce(format_args!("{} cut off from {}", names(&first), names(&second)));

        let mut links = self.world.links.lock();
        for (one, other) in first.iter().flat_map(|one| second.iter().map(move |other| (one.id, other.id))) {
            links.disturb(one, other, Traffic::Drop, Cause::Script);
            links.disturb(other, one, Traffic::Drop, Cause::Script);
        }
    }

    /// Repairs all links that the script has cut or degraded. Nemesis faults end on their own.
    pub fn heal(&self) {
        self.world.announce("the links are healed");
        self.world.links.lock().heal(Cause::Script);
    }

    /// Breaks the connections between two hosts. Both notice immediately, and can reconnect.
    pub fn reset(&self, first: &Host, second: &Host) {
        self.world.announce(format_args!("the connections between {first} and {second} break"));
        self.world.links.lock().between(first.id, second.id).reset();
    }

    /// Routes new connections for this name to `host`, as a DNS change would. Open connections are
    /// unaffected.
    pub fn redirect(&self, name: &str, host: &Host) {
        self.world.announce(format_args!("the name {name} leads to {host}"));
        self.world.links.lock().set_name(name, host.id);
    }

    /// Makes `peer` talk to this [twin](Self::twins) instead of the other from now on.
    ///
    /// # Panics
    ///
    /// Panics if `copy` is not one of two twins.
    #[track_caller]
    pub fn choose_twin(&self, peer: &Host, copy: &Host) {
        let has_twin = self.world.links.lock().choose_copy(peer.id, copy.id);
        assert!(has_twin, "{copy} has no twin: add it with `Sim::twins`");
        self.world.announce(format_args!("{peer} now talks to {copy}"));
    }

    /// Makes the trace more detailed. Protobuf messages appear as `Debug` output instead of field numbers.
    /// Unless the test has set a subscriber, `tracing` events at `INFO` or above appear too, except those
    /// from blocking jobs.
    pub fn trace_details(&self) {
        self.world.trace.lock().printers.prefers_debug = true;
        if let Some(guard) = super::logs::capture() {
            self.local.borrow_mut().log_capture = Some(guard);
        }
    }

    /// Returns a copy of the trace so far.
    pub fn trace(&self) -> Trace {
        self.world.trace.lock().clone()
    }

    pub(super) fn program(&self, host: HostId) -> Program {
        self.local.borrow().programs[host.0].clone()
    }

    /// Registers `check` to run at the end of the run.
    pub(super) fn check_at_end(&self, check: impl FnOnce() -> Option<Problem> + 'static) {
        self.local.borrow_mut().final_checks.push(Box::new(check));
    }

    /// Checks all histories, and fails the run if one is not linearizable.
    pub(super) fn check_histories(&self) {
        let checks = std::mem::take(&mut self.local.borrow_mut().final_checks);
        if let Some(problem) = checks.into_iter().find_map(|check| check()) {
            self.world.fail(problem);
        }
    }

    /// Drops the programs. They may hold clones of this handle, which would form a reference cycle.
    pub(super) fn clear(&self) {
        drop(self.local.take());
    }
}

impl_debug! { Sim, |sim| seed = sim.seed(), hosts = sim.hosts() }

/// Joins the host names with commas.
pub(super) fn names(hosts: &[impl Display]) -> String {
    hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[track_caller]
fn node_id(id: impl AsNodeId) -> NodeId {
    let Some(id) = NodeId::new(id.number()) else { panic!("0 is not a valid node id: ids start at 1") };
    id
}

fn shared(program: Box<dyn DynAsyncFn<Host, Result>>) -> Program {
    let program = Rc::new(program);
    Rc::new(move |host| {
        let program = program.clone();
        Box::pin(async move { program.start(host).await })
    })
}

/// An `AsyncFn` that can be used as a trait object, so that the surrounding code is not recompiled for each
/// closure.
pub(super) trait DynAsyncFn<Argument, Output> {
    fn start(&self, argument: Argument) -> LocalBoxFuture<'_, Output>;
}

impl<Argument: 'static, Output, F: AsyncFn(Argument) -> Output> DynAsyncFn<Argument, Output> for F {
    fn start(&self, argument: Argument) -> LocalBoxFuture<'_, Output> {
        Box::pin(self(argument))
    }
}
