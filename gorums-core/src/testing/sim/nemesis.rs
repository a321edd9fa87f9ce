//! Draws a schedule of faults from the seed.

mod fault;

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::sleep;

pub use self::fault::FaultKind;
use self::fault::{ALL_KINDS, Aim, CustomFault, Fault, Kind, log_uniform};
use super::host::Host;
use super::script::Sim;
use super::world::{Role, derive_seed};

/// How many faults a seed draws: from a few that stand alone to many that overlap.
const FAULT_COUNT: std::ops::RangeInclusive<usize> = 3..=24;
/// The shortest fault lasts about one round trip.
const SHORTEST: Duration = Duration::from_millis(20);
/// The share of the seeds that have jitter all the time.
const BACKGROUND_JITTER_SHARE: f64 = 0.7;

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
    aim: Option<Aim>,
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
        let faults = join_all(
            faults.into_iter().map(|fault| fault.run(self, nemesis.aim.as_ref(), nemesis.victims.is_some())),
        );
        futures_util::future::join(faults, sleep(nemesis.duration)).await;
    }
}

fn whole_ms(duration: Duration) -> Duration {
    Duration::from_millis(duration.as_millis() as u64)
}
