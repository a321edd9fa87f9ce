//! Draws faults from the seed, and causes them.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::sleep;

use super::host::Host;
use super::links::{Cause, Disturbance};
use super::script::{Sim, names};
use super::world::{Role, Status, derive_seed};
use crate::testing::Traffic;

/// How many faults a seed draws: from a few that stand alone to many that overlap.
const FAULT_COUNT: std::ops::RangeInclusive<usize> = 3..=24;
/// The shortest fault lasts about one round trip.
const SHORTEST: Duration = Duration::from_millis(20);
/// The delays of a slow link, in milliseconds.
const DELAY: (f64, f64) = (20.0, 1_000.0);
/// The longest delay that jitter adds, in milliseconds.
const JITTER: (f64, f64) = (50.0, 300.0);
/// How often jitter hits all hosts, and not only one.
const GENERAL_JITTER_SHARE: f64 = 0.2;
/// The share of the seeds that have jitter all the time.
const BACKGROUND_JITTER_SHARE: f64 = 0.7;
/// The rates of a narrow link, in bits a second.
const BANDWIDTH: (f64, f64) = (20e3, 20e6);
/// How often a fault hits the host that the nemesis [aims](Nemesis::aim) at.
const AIMED_SHARE: f64 = 0.6;

/// A kind of fault that a [`Nemesis`] causes.
///
/// A fault of the network hits one, some or all of the links on which its victim has connections; in one
/// direction or in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// A node [crashes](Host::crash), and starts again later.
    Crash,
    /// A host [pauses](Host::pause), and resumes later.
    Pause,
    /// Links lose all bytes.
    Cut,
    /// All hosts are split into two groups that cannot reach each other.
    Partition,
    /// Links keep all bytes, and deliver them when the fault ends.
    Hold,
    /// Links take 20 ms to 1 s longer.
    Delay,
    /// Half of what a host sends takes up to 50 to 300 ms longer, so its messages to different peers overtake one another.
    Jitter,
    /// Links carry only 20 kbit/s to 20 Mbit/s.
    Narrow,
    /// The connections of a host break, and it notices at once.
    Reset,
    /// A host talks to the other one of two [twins](Sim::twins) for a while.
    SwitchTwin,
}

const ALL_KINDS: [FaultKind; 10] = [
    FaultKind::Crash,
    FaultKind::Pause,
    FaultKind::Cut,
    FaultKind::Partition,
    FaultKind::Hold,
    FaultKind::Delay,
    FaultKind::Jitter,
    FaultKind::Narrow,
    FaultKind::Reset,
    FaultKind::SwitchTwin,
];

type CustomFault = Rc<dyn Fn(Host, Duration) -> LocalBoxFuture<'static, ()>>;

#[derive(Clone)]
enum Kind {
    BuiltIn(FaultKind),
    Custom(String, CustomFault),
}

/// Describes the faults that [`Sim::nemesis`] draws from the seed.
///
/// Each seed uses a random subset of the kinds of faults, so that some seeds have much of one kind, and others have rare
/// pairs ("Swarm Testing", Groce et al., 2012). It draws 3 to 24 faults, which may overlap and hit any number of hosts.
#[derive(Clone)]
#[must_use = "pass it to `Sim::nemesis`"]
pub struct Nemesis {
    duration: Duration,
    longest: Duration,
    kinds: Vec<Kind>,
    victims: Option<Vec<Host>>,
    crashes_clients: bool,
    aim: Option<Rc<dyn Fn() -> Option<Host>>>,
}

impl Nemesis {
    /// Causes all kinds of faults for so much virtual time. All faults have ended by then.
    pub fn during(duration: Duration) -> Self {
        let kinds = ALL_KINDS.map(Kind::BuiltIn).to_vec();
        Self { duration, longest: duration / 2, kinds, victims: None, crashes_clients: false, aim: None }
    }

    /// Leaves out all built-in kinds of faults but these.
    pub fn only(mut self, kinds: impl IntoIterator<Item = FaultKind>) -> Self {
        let kinds: Vec<_> = kinds.into_iter().collect();
        self.kinds.retain(|kind| !matches!(kind, Kind::BuiltIn(kind) if !kinds.contains(kind)));
        self
    }

    /// Leaves out one kind of fault.
    pub fn without(self, kind: FaultKind) -> Self {
        self.only(ALL_KINDS.into_iter().filter(|other| *other != kind))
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

    /// Sets how long one fault lasts at most, except for jitter. The default is half of the whole time.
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
        let is_node = |host: &Host| matches!(host.role, Role::Node(_) | Role::Twin(_));
        let twins = sim.world.state.lock().links.twins();
        let mut hosts = self.victims.clone().unwrap_or_else(|| sim.hosts());
        hosts.retain(|host| match kind {
            Kind::Custom(..) => is_node(host),
            Kind::BuiltIn(FaultKind::Crash) => host.role != Role::Client || self.crashes_clients,
            Kind::BuiltIn(FaultKind::SwitchTwin) => twins.iter().any(|copies| !copies.contains(&host.id)),
            Kind::BuiltIn(_) => true,
        });
        hosts
    }

    /// Draws all faults at once, so that leaving one out does not change the others.
    fn draw(&self, sim: &Sim) -> Vec<Fault> {
        let first_number = sim.world.state.lock().faults_drawn + 1;
        let mut rng = Rng::with_seed(derive_seed(sim.seed(), ("nemesis", first_number)));
        let mut kinds: Vec<_> = self.kinds.iter().map(|kind| (kind, self.candidates(sim, kind))).collect();
        kinds.retain(|(_, candidates)| !candidates.is_empty());
        if kinds.is_empty() || self.duration.is_zero() {
            return Vec::new();
        }
        // Many bugs need only an unusual order of messages, so most seeds have jitter all the time, at a client if they can.
        let is_jitter = |(kind, _): &&(&Kind, _)| matches!(kind, Kind::BuiltIn(FaultKind::Jitter));
        let mut background =
            kinds.iter().find(is_jitter).filter(|_| rng.f64() < BACKGROUND_JITTER_SHARE).cloned();
        if let Some((_, hosts)) =
            background.as_mut().filter(|(_, hosts)| hosts.iter().any(|host| host.role == Role::Client))
        {
            hosts.retain(|host| host.role == Role::Client);
        }
        rng.shuffle(&mut kinds);
        kinds.truncate(rng.usize(1..=kinds.len()));
        let count = rng.usize(FAULT_COUNT);
        let mut starts: Vec<_> = (0..count).map(|_| whole_ms(self.duration.mul_f64(rng.f64()))).collect();
        starts.sort();
        sim.world.state.lock().faults_drawn += count;
        let fault = |(index, start): (usize, Duration)| {
            if let Some((kind, candidates)) = background.take() {
                let (start, lasts, kind) = (Duration::ZERO, self.duration, kind.clone());
                return Fault { number: first_number, start, lasts, kind, candidates, rng: rng.fork() };
            }
            let (kind, candidates) = kinds[rng.usize(..kinds.len())].clone();
            let range = (SHORTEST.min(self.longest).as_secs_f64(), self.longest.as_secs_f64());
            // The longer of two draws, as most protocols do not notice a short fault.
            let lasts = log_uniform(&mut rng, range).max(log_uniform(&mut rng, range));
            let lasts = Duration::try_from_secs_f64(lasts).unwrap_or_default();
            let lasts = whole_ms(lasts.min(self.duration.saturating_sub(start)));
            Fault {
                number: first_number + index,
                start,
                lasts,
                kind: kind.clone(),
                candidates,
                rng: rng.fork(),
            }
        };
        starts.into_iter().enumerate().map(fault).collect()
    }
}

impl_debug! { Nemesis, |nemesis| duration = nemesis.duration, victims = nemesis.victims }

impl Sim {
    /// Causes faults that are drawn from the seed, among the hosts that were added so far. Returns when all have ended: the hosts
    /// that it has crashed run again, and its links are healed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the faults that are in effect stay.
    pub async fn nemesis(&self, nemesis: Nemesis) {
        let enabled = self.world.enabled_faults.as_ref();
        let mut faults = nemesis.draw(self);
        faults.retain(|fault| enabled.is_none_or(|enabled| enabled.contains(&fault.number)));
        let faults = join_all(faults.into_iter().map(|fault| fault.run(self, &nemesis)));
        futures_util::future::join(faults, sleep(nemesis.duration)).await;
    }
}

/// One fault of a schedule.
struct Fault {
    number: usize,
    /// Since the nemesis began.
    start: Duration,
    lasts: Duration,
    kind: Kind,
    candidates: Vec<Host>,
    /// Draws the victim and the details.
    rng: Rng,
}

impl Fault {
    async fn run(mut self, sim: &Sim, nemesis: &Nemesis) {
        sleep(self.start).await;
        let drawn = self.candidates[self.rng.usize(..self.candidates.len())].clone();
        let aimed = nemesis.aim.as_ref().filter(|_| self.rng.f64() < AIMED_SHARE).and_then(|aim| aim());
        let victim = aimed.filter(|host| self.candidates.contains(host)).unwrap_or(drawn);
        match self.kind.clone() {
            Kind::Custom(name, fault) => {
                self.begin(sim, &format!("{name} at {victim}"));
                fault(victim, self.lasts).await;
                self.end(sim);
            }
            Kind::BuiltIn(kind) => self.cause(sim, kind, &victim, nemesis.victims.is_some()).await,
        }
    }

    async fn cause(&mut self, sim: &Sim, kind: FaultKind, victim: &Host, spares_others: bool) {
        match kind {
            FaultKind::Crash if victim.is_up() => {
                self.record(sim, &format!("{victim} is down"));
                victim.crash();
                sleep(self.lasts).await;
                if victim.status() == Status::Crashed {
                    victim.start();
                }
            }
            FaultKind::Pause if victim.status() == Status::Running => {
                self.record(sim, &format!("{victim} is paused"));
                let starts = victim.starts();
                victim.pause();
                sleep(self.lasts).await;
                // After a restart, a pause belongs to another fault.
                if victim.starts() == starts {
                    victim.resume();
                }
            }
            // Another fault has the host already.
            FaultKind::Crash | FaultKind::Pause => {}
            FaultKind::Reset => {
                self.lasts = Duration::ZERO;
                self.begin(sim, &format!("the connections of {victim} break"));
                sim.world.state.lock().links.reset(victim.id);
            }
            FaultKind::Partition => {
                let may_join = |host: &Host| !spares_others || self.candidates.contains(host);
                let joins = |host: &Host| host == victim || may_join(host) && self.rng.bool();
                let (inside, outside): (Vec<_>, Vec<_>) = sim.hosts().into_iter().partition(joins);
                let text = format!("{} cut off from the rest", names(&inside));
                self.disturb(sim, &[(&inside, &outside), (&outside, &inside)], Traffic::Drop, &text).await;
            }
            FaultKind::Cut => self.disturb_links(sim, victim, Traffic::Drop, "lost").await,
            FaultKind::Hold => self.disturb_links(sim, victim, Traffic::Hold, "held").await,
            FaultKind::Delay => {
                let delay = Duration::from_millis(whole(log_uniform(&mut self.rng, DELAY)));
                self.disturb_links(sim, victim, Traffic::Delay(delay), &format!("delayed by {delay:?}"))
                    .await;
            }
            FaultKind::Jitter => self.add_jitter(sim, victim).await,
            FaultKind::Narrow => {
                let kilobits = whole(log_uniform(&mut self.rng, BANDWIDTH)) / 1_000;
                let traffic = Traffic::Link { delay: Duration::ZERO, bits_per_second: kilobits * 1_000 };
                self.disturb_links(sim, victim, traffic, &format!("limited to {kilobits} kbit/s")).await;
            }
            FaultKind::SwitchTwin => self.switch_twin(sim, victim).await,
        }
    }

    /// Mostly delays what the victim alone sends. Its requests then reach some nodes long before others, while the other hosts
    /// are fast enough to see the difference.
    async fn add_jitter(&mut self, sim: &Sim, victim: &Host) {
        let jitter = Duration::from_millis(whole(log_uniform(&mut self.rng, JITTER)));
        let senders = if self.rng.f64() < GENERAL_JITTER_SHARE {
            self.candidates.clone()
        } else {
            vec![victim.clone()]
        };
        let text = format!("traffic from {} has a jitter of {jitter:?}", names(&senders));
        self.disturb(sim, &[(&senders, &sim.hosts())], Disturbance::Jitter(jitter), &text).await;
    }

    /// Disturbs some links of the victim, in one direction or in both.
    async fn disturb_links(&mut self, sim: &Sim, victim: &Host, traffic: Traffic, effect: &str) {
        let mut peers = sim.hosts();
        peers.retain(|peer| peer != victim);
        // A fault between hosts that never talk would be wasted.
        let is_connected = |peer: &Host| sim.world.state.lock().links.are_connected(victim.id, peer.id);
        if peers.iter().any(is_connected) {
            peers.retain(is_connected);
        }
        match self.rng.usize(0..4) {
            0 => {}
            1 if victim.role != Role::Client && peers.iter().any(|peer| peer.role != Role::Client) => {
                peers.retain(|peer| peer.role != Role::Client);
            }
            1 | 2 => peers.retain(|_| self.rng.bool()),
            _ => peers = self.rng.choice(peers).into_iter().collect(),
        }
        let (own, others) = ([victim.clone()], names(&peers));
        let (outgoing, incoming) = ((&own[..], &peers[..]), (&peers[..], &own[..]));
        let (directions, text) = match self.rng.usize(0..4) {
            0 => (vec![outgoing], format!("from {victim} to {others}")),
            1 => (vec![incoming], format!("from {others} to {victim}")),
            _ => (vec![outgoing, incoming], format!("between {victim} and {others}")),
        };
        self.disturb(sim, &directions, traffic, &format!("traffic {text} is {effect}")).await;
    }

    /// Disturbs all traffic from each first group to its second one.
    async fn disturb(
        &self,
        sim: &Sim,
        directions: &[(&[Host], &[Host])],
        how: impl Into<Disturbance> + Copy,
        text: &str,
    ) {
        if directions.iter().any(|(from, to)| from.is_empty() || to.is_empty()) {
            return;
        }
        self.begin(sim, text);
        for (senders, receivers) in directions {
            for (from, to) in senders.iter().flat_map(|from| receivers.iter().map(move |to| (from, to))) {
                sim.world.state.lock().links.disturb(from.id, to.id, how, Cause::Fault(self.number));
            }
        }
        sleep(self.lasts).await;
        sim.world.state.lock().links.heal(Cause::Fault(self.number));
        self.end(sim);
    }

    async fn switch_twin(&mut self, sim: &Sim, peer: &Host) {
        let mut twins = sim.world.state.lock().links.twins();
        twins.retain(|copies| !copies.contains(&peer.id));
        let Some(copies) = self.rng.choice(twins) else { return };
        // The end is another switch, so that faults which overlap leave the peer with its first copy.
        let other = || {
            let current = sim.world.state.lock().links.copy_for(peer.id, copies[0]);
            Host::new(&sim.world, copies[usize::from(current == copies[0])])
        };
        self.record(sim, &format!("{peer} talks to {}", other()));
        sim.choose_twin(peer, &other());
        sleep(self.lasts).await;
        sim.choose_twin(peer, &other());
    }

    /// Adds the fault to the schedule that a failure prints.
    fn record(&self, sim: &Sim, text: &str) {
        let now = sim.world.now();
        let line = format!("{:.3} to {:.3} s: {text}", now.as_secs_f64(), (now + self.lasts).as_secs_f64());
        sim.world.state.lock().faults.insert(self.number, line);
    }

    /// Adds the fault to the schedule and to the trace.
    fn begin(&self, sim: &Sim, text: &str) {
        self.record(sim, text);
        sim.world.announce(format_args!("fault #{}: {text}", self.number));
    }

    fn end(&self, sim: &Sim) {
        sim.world.announce(format_args!("fault #{} ends", self.number));
    }
}

/// Draws each order of magnitude between the bounds equally often.
fn log_uniform(rng: &mut Rng, (low, high): (f64, f64)) -> f64 {
    low * (high / low).powf(rng.f64())
}

#[expect(clippy::cast_sign_loss, reason = "all bounds are positive")]
fn whole(number: f64) -> u64 {
    number as u64
}

fn whole_ms(duration: Duration) -> Duration {
    Duration::from_millis(duration.as_millis() as u64)
}
