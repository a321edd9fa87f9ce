//! The kinds of faults, and how one fault is caused and ended.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;

use crate::testing::Traffic;
use crate::testing::sim::host::Host;
use crate::testing::sim::links::{Cause, Disturbance};
use crate::testing::sim::script::{Sim, names};
use crate::testing::sim::world::{Role, Status};

/// The delays of a slow link, in milliseconds.
const DELAY: (f64, f64) = (20.0, 1_000.0);
/// The longest delay that jitter adds, in milliseconds.
const JITTER: (f64, f64) = (50.0, 300.0);
/// How often jitter hits all hosts, and not only one.
const GENERAL_JITTER_SHARE: f64 = 0.2;
/// The rates of a narrow link, in bits a second.
const BANDWIDTH: (f64, f64) = (20e3, 20e6);
/// How often a fault hits the host that the nemesis aims at.
const AIMED_SHARE: f64 = 0.6;

/// A kind of fault that a [`Nemesis`](super::Nemesis) causes.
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

pub(super) const ALL_KINDS: [FaultKind; 10] = [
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

pub(super) type CustomFault = Rc<dyn Fn(Host, Duration) -> LocalBoxFuture<'static, ()>>;

/// Returns the host that most faults should hit now.
pub(super) type Aim = Rc<dyn Fn() -> Option<Host>>;

#[derive(Clone)]
pub(super) enum Kind {
    BuiltIn(FaultKind),
    Custom(String, CustomFault),
}

/// One fault of a schedule.
pub(super) struct Fault {
    pub(super) number: usize,
    /// Since the nemesis began.
    pub(super) start: Duration,
    pub(super) lasts: Duration,
    pub(super) kind: Kind,
    pub(super) candidates: Vec<Host>,
    /// Draws the victim and the details.
    pub(super) rng: Rng,
}

impl Fault {
    /// Waits for its time, causes the fault, and ends it. If it `spares_others`, it leaves alone the hosts that are no candidates.
    pub(super) async fn run(mut self, sim: &Sim, aim: Option<&Aim>, spares_others: bool) {
        sleep(self.start).await;
        let drawn = self.candidates[self.rng.usize(..self.candidates.len())].clone();
        let aimed = aim.filter(|_| self.rng.f64() < AIMED_SHARE).and_then(|aim| aim());
        let victim = aimed.filter(|host| self.candidates.contains(host)).unwrap_or(drawn);
        match self.kind.clone() {
            Kind::Custom(name, fault) => {
                self.begin(sim, &format!("{name} at {victim}"));
                fault(victim, self.lasts).await;
                self.end(sim);
            }
            Kind::BuiltIn(kind) => self.cause(sim, kind, &victim, spares_others).await,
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
pub(super) fn log_uniform(rng: &mut Rng, (low, high): (f64, f64)) -> f64 {
    low * (high / low).powf(rng.f64())
}

#[expect(clippy::cast_sign_loss, reason = "all bounds are positive")]
fn whole(number: f64) -> u64 {
    number as u64
}
