//! The state of one run, which its script, its hosts and its scheduler share.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fastrand::Rng;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::activity::Activity;
use super::clock::Skew;
use super::coverage::Coverage;
use super::disk::Disk;
use super::links::Links;
use super::nemesis::{FaultKind, Timeline};
use super::reduction::Reduction;
use super::runtimes::Runtimes;
use super::socket::Sockets;
use super::stepper::Stepper;
use super::tap::{StreamTap, Streams};
use super::trace::{EventKind, HostId, OperationId, Trace};
use crate::id::{Initiator, NodeId};
use crate::probe::{self, Observer, Printer, Tap};
use crate::testing::Network;

/// The counters of the operations in all histories.
pub(super) const OPERATIONS_STARTED: &str = "operations that started";
pub(super) const OPERATIONS_RETURNED: &str = "operations that returned";

pub(super) struct World {
    pub(super) seed: u64,
    /// Has the listeners of all hosts.
    pub(super) network: Network,
    /// The runtime of the script. It also carries the bytes of all links, so that they move while hosts stand still.
    pub(super) runtime: OnceLock<Handle>,
    pub(super) reduction: Reduction,
    pub(super) has_realistic_disks: bool,
    /// See [`runs_crashed_host`](Self::runs_crashed_host). It is outside of the locks, because the panic hook reads it.
    runs_crashed_host: AtomicBool,
    pub(super) state: Mutex<State>,
    pub(super) links: Mutex<Links>,
    pub(super) trace: Mutex<Trace>,
    pub(super) activity: Mutex<Activity>,
    /// Notified when a host has ended its program.
    pub(super) host_finished: Notify,
    /// Notified when a fault begins or ends.
    pub(super) faults_changed: Notify,
    pub(super) streams: Mutex<Streams>,
    /// The first thing that went wrong. It is outside of the locks, because the panic hook writes it.
    pub(super) problem: OnceLock<Problem>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) hosts: Vec<HostState>,
    /// For the scheduler, which alone may start, stop and drop runtimes.
    pub(super) commands: VecDeque<(HostId, Command)>,
    /// How many faults the nemesis has drawn.
    pub(super) faults_drawn: usize,
    /// The faults that it has caused, by their numbers.
    pub(super) faults: BTreeMap<usize, FaultRecord>,
    /// The latest nemesis lets each call miss a node.
    pub(super) has_gaps: bool,
    /// The nemesis of a workload runs, and may delay any message.
    pub(super) delays_messages: bool,
    /// Set when the nemesis of a workload begins.
    pub(super) timeline: Option<Timeline>,
    /// The time from which the run's time limit counts.
    pub(super) time_limit_start: Duration,
    pub(super) coverage: Coverage,
    /// Each generator is seeded at its first use.
    script_rng: Option<Rng>,
    id_rng: Option<Rng>,
}

impl State {
    /// Adds a fault to the schedule that a failure prints.
    pub(super) fn record_fault(&mut self, number: usize, record: FaultRecord, is_triggered: bool) {
        self.faults.insert(number, record);
        self.coverage.faults += 1;
        self.coverage.triggered += usize::from(is_triggered);
    }
}

/// A fault that the nemesis has caused.
#[derive(Clone)]
pub(super) struct FaultRecord {
    pub(super) start: Duration,
    /// While the fault lasts, its latest end.
    pub(super) end: Duration,
    pub(super) text: String,
    /// `None` for a custom fault, or a skewed clock.
    pub(super) kind: Option<FaultKind>,
}

pub(super) type CrashHook = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct HostState {
    pub(super) name: Arc<str>,
    pub(super) role: Role,
    pub(super) status: Status,
    /// How often it has started.
    pub(super) starts: u32,
    /// It has crashed, and its program has not yet said that it has recovered.
    pub(super) is_recovering: bool,
    /// Whether its program has ever called [`Host::recovered`](super::Host::recovered).
    pub(super) reports_recoveries: bool,
    /// The addresses for which its latest dial has not succeeded.
    pub(super) unreachable: BTreeSet<Arc<str>>,
    pub(super) runtime: Option<Handle>,
    /// For its next starts.
    pub(super) runtimes: Runtimes,
    pub(super) disk: Disk,
    pub(super) skew: Skew,
    pub(super) sockets: Sockets,
    pub(super) crash_hooks: Vec<CrashHook>,
    pub(super) rng: Option<Rng>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Role {
    Node(NodeId),
    /// The second copy of a node.
    Twin(NodeId),
    Client,
    /// Neither a node nor a client, such as a proxy.
    #[default]
    Other,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Status {
    Running,
    Paused,
    #[default]
    Crashed,
    /// Its program has returned.
    Finished,
}

pub(super) enum Command {
    Start(Box<Stepper>),
    /// The program has returned.
    Stop,
    /// The host has crashed. These hooks have to wait until its last code has run.
    Kill(Vec<CrashHook>),
    Pause,
    Resume,
    /// The host dozes until this time.
    Doze(Duration),
    /// A sync of the host ends at this time, which it has to notice exactly.
    AwaitSync(Duration),
}

/// Why a run has failed.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    /// Two runs fail in the same way if this is equal. For a panic, it is the place in the source.
    pub(super) kind: String,
    pub(super) text: String,
    /// The operation of a history that shows the problem.
    pub(super) operation: Option<OperationId>,
}

impl Problem {
    /// The kind of a run that has reached a limit of real time. Repeating it would take as long again.
    pub(super) const TOO_SLOW: &str = "too slow";

    pub(super) fn new(kind: impl Into<String>, text: impl Into<String>) -> Self {
        Self { kind: kind.into(), text: text.into(), operation: None }
    }
}

impl World {
    pub(super) fn new(
        seed: u64,
        latency: RangeInclusive<Duration>,
        reduction: Reduction,
        has_realistic_disks: bool,
    ) -> Self {
        Self {
            seed,
            network: Network::new(),
            runtime: OnceLock::new(),
            links: Mutex::new(Links::new(latency, derive_seed(reduction.timing_seed(seed), "links"))),
            reduction,
            has_realistic_disks,
            runs_crashed_host: AtomicBool::new(false),
            state: Mutex::default(),
            trace: Mutex::default(),
            activity: Mutex::default(),
            faults_changed: Notify::new(),
            host_finished: Notify::new(),
            streams: Mutex::default(),
            problem: OnceLock::new(),
        }
    }

    /// Sets the run that this thread works for.
    pub(super) fn set_current(world: Option<Arc<Self>>) {
        probe::observe(world.map(|world| world as Arc<dyn Observer>));
    }

    pub(super) fn current() -> Option<Arc<Self>> {
        (probe::observer()? as Arc<dyn Any + Send + Sync>).downcast().ok()
    }

    pub(super) fn now(&self) -> Duration {
        self.trace.lock().now
    }

    /// Fails the run, unless it has failed already.
    pub(super) fn fail(&self, problem: Problem) {
        self.problem.get_or_init(|| problem);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.problem.get().is_some()
    }

    /// Whether the code that runs now would never have run on a real machine, because its host has crashed. The simulation cannot
    /// stop a task inside a blocking sync, and Tokio runs queued jobs before it shuts down. Such code finds all files closed, and its
    /// panics do not count.
    pub(super) fn runs_crashed_host(&self) -> bool {
        self.runs_crashed_host.load(SeqCst)
    }

    pub(super) fn set_runs_crashed_host(&self, is_crashed: bool) {
        self.runs_crashed_host.store(is_crashed, SeqCst);
    }

    /// Writes a fault, or its end, to the trace.
    pub(super) fn announce(&self, text: impl Display) {
        let event = EventKind::Fault(text.to_string());
        self.trace.lock().push(event);
        self.faults_changed.notify_waiters();
    }

    /// Draws from the random numbers of the host that runs now, or else from those of the script.
    pub(super) fn draw<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        let host = self.trace.lock().running;
        let mut state = self.state.lock();
        draw(match host {
            Some(host) => {
                let HostState { name, rng, .. } = &mut state.hosts[host.0];
                rng.get_or_insert_with(|| derive_rng(self.reduction.timing_seed(self.seed), ("host", name)))
            }
            None => state.script_rng.get_or_insert_with(|| derive_rng(self.seed, "script")),
        })
    }
}

impl Observer for World {
    fn tap(self: Arc<Self>, stream: &[u8], end: Initiator) -> Box<dyn Tap> {
        Box::new(StreamTap::new(self, stream, end))
    }

    fn set_printers(&self, method: &'static str, printers: [Printer; 2]) {
        self.trace.lock().printers.by_method.insert(method, printers);
    }

    fn random(&self) -> u128 {
        self.state.lock().id_rng.get_or_insert_with(|| derive_rng(self.seed, "ids")).u128(..)
    }
}

/// Gives each use of random numbers a seed of its own, so that one that draws more does not change the others.
pub(super) fn derive_seed(seed: u64, purpose: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, purpose).hash(&mut hasher);
    hasher.finish()
}

pub(super) fn derive_rng(seed: u64, purpose: impl Hash) -> Rng {
    Rng::with_seed(derive_seed(seed, purpose))
}

#[track_caller]
fn current(function: &str) -> Arc<World> {
    let Some(world) = World::current() else {
        panic!("`sim::{function}` works only in a simulation: call it from a script, a host or a handler")
    };
    world
}

/// The virtual time since the start of the run.
///
/// # Panics
///
/// Panics outside a simulation.
#[track_caller]
pub fn elapsed() -> Duration {
    current("elapsed").now()
}

/// Returns a random number derived from the seed. Each host has its own sequence, which continues across restarts.
///
/// # Panics
///
/// Panics outside a simulation, or if the range is empty.
#[track_caller]
pub fn random(range: impl RangeBounds<u64>) -> u64 {
    let mut rng = current("random").draw(Rng::fork);
    rng.u64(range)
}

/// Returns `true` with this probability, from 0 to 1. It draws from the same sequence as [`random`].
///
/// # Panics
///
/// Panics outside a simulation.
#[track_caller]
pub fn chance(probability: f64) -> bool {
    current("chance").draw(Rng::f64) < probability
}

/// Writes a line to the trace and diagram, attributed to the current host. Does nothing outside a simulation.
pub fn note(text: impl Display) {
    if let Some(world) = World::current() {
        let event = EventKind::Note(text.to_string());
        world.trace.lock().push(event);
    }
}

/// Records that a rare state was reached, so [`Simulation::must_reach`](super::Simulation::must_reach) can check it.
/// Does nothing outside a simulation.
pub fn reached(state: &str) {
    count(state, 1);
}

/// Adds to a counter in the [`Report`](super::Report), as if [`reached`] were called `amount` times.
pub fn count(name: &str, amount: u64) {
    if let Some(world) = World::current() {
        *world.state.lock().coverage.counts.entry(name.to_owned()).or_default() += amount;
    }
}
