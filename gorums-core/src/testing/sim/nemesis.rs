//! Draws a schedule of faults from the seed.

mod budget;
mod burst;
mod draw;
mod fault;
mod gaps;
mod kind;
mod scope;
mod stranding;
mod trigger;

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{OptionFuture, join_all, join4};
use tokio::time::sleep;

use self::burst::Burst;
use self::draw::{duration_between, part_of, whole_ms};
use self::fault::{Fault, Victim};
use self::gaps::Gaps;
pub use self::kind::FaultKind;
use self::kind::{ALL_KINDS, CustomFault, Kind};
use self::scope::prefer;
use super::host::Host;
use super::script::Sim;
use super::world::{Role, derive_seed};

/// How many timed faults a seed draws: from a few that stand alone to many that overlap.
const FAULT_COUNT: std::ops::RangeInclusive<usize> = 3..=24;
/// The shortest fault lasts about one round trip.
const SHORTEST: Duration = Duration::from_millis(20);
/// The share of the seeds that have jitter all the time.
const BACKGROUND_JITTER_SHARE: f64 = 0.7;
/// The share of the seeds that have bursts, by default and with [`Nemesis::mostly_bursts`].
const BURST_SHARE: f64 = 0.5;
const HIGH_BURST_SHARE: f64 = 0.9;
/// The share of the built-in timed faults that stay beside bursts, with [`Nemesis::mostly_bursts`].
const THINNED_SHARE: f64 = 0.05;
/// The share of the seeds that have [gaps](Gaps), with [`Nemesis::mostly_bursts`].
const GAP_SHARE: f64 = 0.3;

/// Describes the faults that [`Sim::nemesis`] draws from the seed.
///
/// Each seed has 3 to 24 *timed* faults, which begin at random times, may overlap, and hit any number of hosts. They are of a random
/// subset of the kinds, so that some seeds have much of one kind, and others have rare pairs ("Swarm Testing", Groce et al., 2012).
///
/// Half of the seeds also fill the time with *bursts*: chains of faults in which each waits for a message or for work on a
/// disk, and hits the hosts involved. Rare methods are preferred, because elections and recoveries use them.
#[derive(Clone)]
#[must_use = "pass it to `Sim::nemesis`"]
pub struct Nemesis {
    duration: Duration,
    longest: Duration,
    kinds: Vec<Kind>,
    victims: Option<Vec<Host>>,
    crashes_clients: bool,
    prefers_bursts: bool,
    max_down: Option<usize>,
    loses_disks: bool,
    aim: Option<Aim>,
    /// The virtual time by which all faults have ended. Set when the nemesis begins.
    end: Duration,
}

/// Returns the host that most faults should hit now.
type Aim = Rc<dyn Fn() -> Option<Host>>;

/// A kind of fault, with the hosts that it may hit.
#[derive(Clone)]
struct Target {
    kind: Kind,
    candidates: Vec<Host>,
}

/// All faults of one nemesis.
#[derive(Default)]
struct Schedule {
    /// Each with its start, since the nemesis began.
    timed: Vec<(Duration, Fault)>,
    bursts: Vec<Burst>,
    gaps: Option<Gaps>,
}

impl Nemesis {
    /// Causes all kinds of faults for so much virtual time. All faults have ended by then.
    pub fn during(duration: Duration) -> Self {
        let kinds = ALL_KINDS.map(Kind::BuiltIn).to_vec();
        Self {
            duration,
            longest: duration / 2,
            kinds,
            victims: None,
            crashes_clients: false,
            prefers_bursts: false,
            max_down: None,
            loses_disks: false,
            aim: None,
            end: Duration::ZERO,
        }
    }

    /// Leaves out all built-in kinds of faults but these.
    pub fn only(mut self, kinds: impl IntoIterator<Item = FaultKind>) -> Self {
        let kinds: Vec<_> = kinds.into_iter().collect();
        self.kinds.retain(|kind| !matches!(kind, Kind::BuiltIn(kind) if !kinds.contains(kind)));
        self
    }

    /// Leaves out one kind of fault. A loss of power is both a crash and a cut, so it is left out with either.
    pub fn without(mut self, kind: FaultKind) -> Self {
        self.kinds.retain(|other| !other.is(kind));
        if matches!(kind, FaultKind::Crash | FaultKind::Cut) {
            self.without(FaultKind::PowerLoss)
        } else {
            self
        }
    }

    /// Gives nine seeds in ten bursts, and leaves out most of their built-in timed faults. The protocol then has fewer long outages,
    /// and recovers many times in each run, which finds more bugs. A `Workload` always does this.
    ///
    /// It also adds three patterns. Several hosts crash, each in the middle of its own work on a disk. A write is left on one
    /// node while the others go on without it. And in about a quarter of the seeds, calls miss one node after the other.
    pub fn mostly_bursts(mut self) -> Self {
        self.prefers_bursts = true;
        self
    }

    /// Also lets the [wall clocks](Host::clock) of hosts jump and drift, up to `limit` ahead of the true time or behind it.
    pub fn skew_clocks(mut self, limit: Duration) -> Self {
        self.kinds.push(Kind::Skew(limit));
        self
    }

    /// Hits only these hosts and their links. Name a minority of the nodes to test that the others make progress.
    pub fn among<'a>(mut self, victims: impl IntoIterator<Item = &'a Host>) -> Self {
        self.victims = Some(victims.into_iter().cloned().collect());
        self
    }

    /// Lets clients crash too. They start their programs again from the beginning.
    pub fn crash_clients(mut self) -> Self {
        self.crashes_clients = true;
        self
    }

    /// Crashes nodes only so that at most `nodes` are down or recovering at once. Use it for a protocol that gets its state back
    /// from the other nodes.
    ///
    /// After each crash, a node counts as recovering until its program calls [`Host::recovered`]. It may crash again meanwhile.
    /// Pauses and faults of the network do not count, because they lose no state.
    pub fn max_down(mut self, nodes: usize) -> Self {
        self.max_down = Some(nodes);
        self
    }

    /// Lets half of the crashes of nodes also [lose the whole disk](Host::lose_disk). They stay within
    /// [`max_down`](Self::max_down), which is 1 unless you set it.
    pub fn lose_disks(mut self) -> Self {
        self.loses_disks = true;
        self.max_down.get_or_insert(1);
        self
    }

    /// Sets how long one fault lasts at most, except for jitter and reordering. The default is half of the whole time.
    pub fn longest(mut self, longest: Duration) -> Self {
        self.longest = longest;
        self
    }

    /// Directs most faults at the host that `aim` returns when the fault begins, such as the current leader.
    pub fn aim(mut self, aim: impl Fn() -> Option<Host> + 'static) -> Self {
        self.aim = Some(Rc::new(aim));
        self
    }

    /// Adds a kind of fault of your own, such as a slow disk. `fault` gets a node and a duration. It causes the fault, sleeps
    /// for the duration, and repairs it.
    pub fn custom(mut self, name: impl Into<String>, fault: impl AsyncFn(Host, Duration) + 'static) -> Self {
        let fault = Rc::new(fault);
        let fault: CustomFault = Rc::new(move |host, lasts| {
            let fault = fault.clone();
            Box::pin(async move { fault(host, lasts).await })
        });
        self.kinds.push(Kind::Custom(name.into(), fault));
        self
    }

    /// The hosts that a kind of fault may hit.
    fn candidates(&self, sim: &Sim, kind: &Kind) -> Vec<Host> {
        let twins = sim.world.state.lock().links.twins();
        let mut hosts = self.victims.clone().unwrap_or_else(|| sim.hosts());
        hosts.retain(|host| match kind {
            Kind::Custom(..) => host.is_node(),
            Kind::BuiltIn(FaultKind::Crash | FaultKind::PowerLoss) => {
                host.role != Role::Client || self.crashes_clients
            }
            Kind::BuiltIn(FaultKind::SwitchTwin) => twins.iter().any(|copies| !copies.contains(&host.id)),
            Kind::BuiltIn(_) | Kind::Skew(_) => true,
        });
        hosts
    }

    /// Draws all faults at once, so that leaving one out does not change the others.
    fn draw(&self, sim: &Sim) -> Schedule {
        let first_number = sim.world.state.lock().faults_drawn + 1;
        let mut rng = Rng::with_seed(derive_seed(sim.seed(), ("nemesis", first_number)));
        let target = |kind: &Kind| Target { kind: kind.clone(), candidates: self.candidates(sim, kind) };
        let targets: Vec<_> =
            self.kinds.iter().map(target).filter(|target| !target.candidates.is_empty()).collect();
        if targets.is_empty() || self.duration.is_zero() {
            return Schedule::default();
        }
        let mut timed = self.draw_timed(&mut rng, targets.clone());
        let (mut bursts, mut gaps) = (Vec::new(), None);
        if rng.f64() < if self.prefers_bursts { HIGH_BURST_SHARE } else { BURST_SHARE } || timed.is_empty() {
            bursts = Burst::draw_all(&mut rng.fork(), self, &targets);
            if self.prefers_bursts && rng.f64() < GAP_SHARE {
                gaps = Gaps::new(&targets);
            }
            if let Some(target) = targets.into_iter().find(|target| target.kind.is(FaultKind::Reorder)) {
                timed.push((Duration::ZERO, Fault::new(target, Victim::Any, self.duration, rng.fork())));
            }
        }
        if self.prefers_bursts && !bursts.is_empty() {
            timed.retain(|(_, fault)| {
                let is_background = fault.lasts == self.duration;
                is_background || !matches!(fault.kind, Kind::BuiltIn(_)) || rng.f64() < THINNED_SHARE
            });
        }
        let faults =
            timed.iter_mut().map(|(_, fault)| fault).chain(bursts.iter_mut().flat_map(Burst::faults_mut));
        for (fault, number) in faults.zip(first_number..) {
            fault.number = number;
            sim.world.state.lock().faults_drawn = number;
        }
        if let Some(gaps) = &mut gaps {
            let mut state = sim.world.state.lock();
            gaps.first_number = state.faults_drawn + 1;
            state.faults_drawn += Gaps::count(self);
        }
        Schedule { timed, bursts, gaps }
    }

    fn draw_timed(&self, rng: &mut Rng, mut targets: Vec<Target>) -> Vec<(Duration, Fault)> {
        targets.retain(|target| !target.kind.is(FaultKind::Reorder) && !target.kind.is(FaultKind::PowerLoss));
        if targets.is_empty() {
            return Vec::new();
        }
        // Many bugs need only an unusual order of messages, so most seeds have jitter all the time, at a client if they can.
        let jitter = targets.iter().find(|target| target.kind.is(FaultKind::Jitter));
        let mut background = jitter.filter(|_| rng.f64() < BACKGROUND_JITTER_SHARE).cloned();
        rng.shuffle(&mut targets);
        targets.truncate(rng.usize(1..=targets.len()));
        let mut starts: Vec<_> = (0..rng.usize(FAULT_COUNT)).map(|_| part_of(rng, self.duration)).collect();
        starts.sort();
        let draw = |start| {
            if let Some(mut target) = background.take() {
                prefer(&mut target.candidates, |host| host.role == Role::Client);
                return (Duration::ZERO, Fault::new(target, Victim::Any, self.duration, rng.fork()));
            }
            let target = targets[rng.usize(..targets.len())].clone();
            // The longer of two draws, as most protocols do not notice a short fault at a random time.
            let [one, other] = [(); 2].map(|()| duration_between(rng, SHORTEST, self.longest));
            let lasts = whole_ms(one.max(other).min(self.duration.saturating_sub(start)));
            (start, Fault::new(target, Victim::Any, lasts, rng.fork()))
        };
        starts.into_iter().map(draw).collect()
    }
}

impl_debug! { Nemesis, |nemesis| duration = nemesis.duration, victims = nemesis.victims }

impl Sim {
    /// Causes faults that are drawn from the seed, among the hosts that were added so far. Returns when all have ended: the hosts
    /// that it has crashed run again, and its links are healed. A call that has lost its reply to a loss of power may still wait.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the faults that are in effect stay.
    pub async fn nemesis(&self, nemesis: Nemesis) {
        let nemesis = &Nemesis { end: self.world.now().saturating_add(nemesis.duration), ..nemesis };
        let hosts = self.hosts();
        self.world.state.lock().coverage.has_nemesis_without_hosts |= hosts.is_empty();
        let Schedule { timed, bursts, gaps } = nemesis.draw(self);
        let has_gaps = gaps.is_some();
        self.world.state.lock().has_gaps = has_gaps;
        let timed = timed.into_iter().map(|(start, fault)| async move {
            sleep(start).await;
            fault.run(self, nemesis).await;
        });
        // Bursts would undo the work of the gaps. But nodes that call one another need long faults to change their roles.
        let bursts = bursts.into_iter().map(|burst| burst.run(self, nemesis, has_gaps));
        let gaps = OptionFuture::from(gaps.map(|gaps| gaps.run(self, nemesis)));
        join4(join_all(timed), join_all(bursts), gaps, sleep(nemesis.duration)).await;
        for host in hosts {
            // A script with a plain nemesis may expect its next call to succeed. A workload tries again.
            host.with_state(|host| host.sockets.reset_orphans(nemesis.prefers_bursts));
        }
    }
}
