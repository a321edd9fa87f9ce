//! Bursts: short chains of faults, in which each waits for an event of the protocol.
//!
//! Most bugs of recovery need two or three faults within one round: a leader is cut off, and a voter restarts just after it has
//! elected the next one. Faults at random times hardly ever fall so close together.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::blackout::{self, Blackout};
use super::draw::{duration_between, outage, part_of, weighted, whole_ms};
use super::fault::{DiskWait, Fault, Moment, Victim};
use super::kind::{FaultKind, Kind};
use super::rotation::{self, Rotation};
use super::stranding::Stranding;
use super::trigger::Trigger;
use super::{Nemesis, Target};
use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;

/// The *pace* of a burst is the typical length of its faults. The fastest one spans a few round trips.
const FASTEST_PACE: Duration = Duration::from_millis(60);
/// The slowest pace outlasts common election timeouts.
const SLOWEST_PACE: Duration = Duration::from_secs(1);
/// The share of the bursts that are [absences](draw_absence). Their pace leaves time for an election and a client's retry.
const ABSENCE_SHARE: f64 = 0.14;
const ABSENCE_PACE: Duration = Duration::from_millis(1_500);
/// The share of the bursts that [strand a write](Stranding), with [`Nemesis::mostly_bursts`].
const STRANDING_SHARE: f64 = 0.16;
const MAX_STEPS: u32 = 10;
/// How often a step repeats the previous one. It may then hit each new leader in the same way.
const REPEAT_SHARE: f64 = 0.4;
/// How often a step takes over from the previous one. The others add to it at once, often within the same call.
/// Many overlapping faults would leave no quorum, and then nothing happens.
const TAKEOVER_SHARE: f64 = 0.7;
/// How often crashed hosts start again at once, while the round that they have forgotten still goes on.
const INSTANT_RESTART_SHARE: f64 = 0.7;
/// How often each of several victims of a crash goes on until it works on its disk, with [`Nemesis::mostly_bursts`].
const DISK_CRASH_SHARE: f64 = 0.4;
/// The weights of the skips of [`Moment::Work`]. The first moment is usually a write that is not yet synced.
const DISK_SKIPS: [(u32, usize); 3] = [(4, 0), (1, 1), (1, 2)];
/// How often a fault hits the caller and not the server. The caller usually coordinates the round.
const CALLER_SHARE: f64 = 0.75;

pub(super) struct Burst {
    /// Since the nemesis began.
    pub(super) start: Duration,
    /// Its faults end within this time, unless they wait for a disk or for a write.
    pub(super) length: Duration,
    /// If it is set, the burst only runs if this tells whether nodes have called one another by its start.
    pub(super) needs_talking_nodes: Option<bool>,
    plan: Plan,
}

enum Plan {
    Chain(Vec<Step>),
    Stranding(Box<Stranding>),
    Rotation(Rotation),
    Blackout(Blackout),
}

/// The faults that one event sets off.
#[derive(Clone)]
struct Step {
    /// The time from the previous step until this one begins to wait.
    delay: Duration,
    trigger: Trigger,
    /// If the event does not occur within this time, any topic will do. If the hosts stay silent, the faults begin anyway.
    patience: Duration,
    /// It ends all earlier faults of the burst.
    takes_over: bool,
    /// There are several if hosts crash together, so that shrinking can spare each of them.
    faults: Vec<Fault>,
}

impl Burst {
    fn new(start: Duration, length: Duration, nemesis: &Nemesis, plan: Plan) -> Self {
        Self {
            start,
            length: length.min(nemesis.duration.saturating_sub(start)),
            needs_talking_nodes: None,
            plan,
        }
    }

    /// Fills the time of the nemesis with bursts. Returns none if no kind of fault suits them.
    pub(super) fn draw_all(rng: &mut Rng, nemesis: &Nemesis, all_targets: &[Target]) -> Vec<Self> {
        let mut targets: Vec<_> =
            all_targets.iter().map(|target| (target.kind.weight_in_bursts(), target)).collect();
        targets.retain(|(weight, _)| *weight > 0);
        // Each seed has favourite kinds.
        for (weight, _) in &mut targets {
            *weight *= rng.u32(1..=4);
        }
        let keeps_memory =
            |target: &&Target| target.kind.is(FaultKind::Pause) || target.kind.is(FaultKind::Hold);
        let absences: Vec<_> = all_targets.iter().filter(keeps_memory).map(|target| (1, target)).collect();
        let (mut bursts, mut start) = (Vec::new(), part_of(rng, SLOWEST_PACE.min(nemesis.duration) / 4));
        while start < nemesis.duration && !targets.is_empty() {
            let strands = nemesis.prefers_bursts && rng.f64() < STRANDING_SHARE;
            let stranding = strands.then(|| Stranding::draw(rng, all_targets, &absences, nemesis.longest));
            let (plan, length) = if let Some(stranding) = stranding.flatten() {
                let length = stranding.length();
                (Plan::Stranding(Box::new(stranding)), length)
            } else if !absences.is_empty() && rng.f64() < ABSENCE_SHARE {
                draw_absence(rng, &absences, nemesis)
            } else {
                draw_chain(rng, &targets, nemesis)
            };
            bursts.push(Self::new(start, length, nemesis, plan));
            // Clients need a quiet moment to see the damage.
            start += length + part_of(rng, length / 8);
        }
        bursts
    }

    /// Fills the time of the nemesis with rotations. Returns none if the nemesis does not allow them.
    pub(super) fn draw_rotations(rng: &mut Rng, nemesis: &Nemesis, targets: &[Target]) -> Vec<Self> {
        let starts =
            (0..).map(|index| rotation::LENGTH * index).take_while(|start| *start < nemesis.duration);
        let burst = |start| {
            let plan = Plan::Rotation(Rotation::draw(rng, targets, nemesis.longest)?);
            Some(Self::new(start, rotation::LENGTH, nemesis, plan))
        };
        starts.map_while(burst).collect()
    }

    /// Fills a part of the nemesis's time with blackouts. Returns none if the nemesis may not crash hosts.
    pub(super) fn draw_blackouts(rng: &mut Rng, nemesis: &Nemesis, targets: &[Target]) -> Vec<Self> {
        let (length, share) =
            (blackout::LENGTH.min(nemesis.duration), *weighted(rng, &blackout::TIME_SHARES));
        let starts =
            (0..).map(|index| length * index).take_while(|start| *start + length <= nemesis.duration);
        let burst = |start| {
            let blackout = Blackout::draw(rng, targets, nemesis.longest.min(length / 2))
                .filter(|_| rng.f64() < share)?;
            Some(Self::new(start, length, nemesis, Plan::Blackout(blackout)))
        };
        starts.filter_map(burst).collect()
    }

    pub(super) fn faults_mut(&mut self) -> Vec<&mut Fault> {
        match &mut self.plan {
            Plan::Chain(steps) => steps.iter_mut().flat_map(|step| &mut step.faults).collect(),
            Plan::Stranding(stranding) => stranding.faults_mut().collect(),
            Plan::Rotation(rotation) => rotation.faults_mut().collect(),
            Plan::Blackout(blackout) => blackout.faults_mut().collect(),
        }
    }

    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis) {
        sleep(self.start).await;
        if self.needs_talking_nodes.is_some_and(|needs| needs != sim.world.nodes_talk()) {
            return;
        }
        let end = sim.world.now() + self.length;
        let hosts = &nemesis.victims.clone().unwrap_or_else(|| sim.hosts());
        match self.plan {
            Plan::Chain(steps) => run_chain(steps, sim, nemesis, hosts, end).await,
            Plan::Stranding(stranding) => stranding.run(sim, nemesis, hosts).await,
            Plan::Rotation(rotation) => rotation.run(sim, nemesis, end).await,
            Plan::Blackout(blackout) => blackout.run(sim, nemesis, end).await,
        }
    }
}

/// A step waits for its event even if shrinking has left out its faults, so that the later steps keep their places.
async fn run_chain(mut steps: Vec<Step>, sim: &Sim, nemesis: &Nemesis, hosts: &[Host], end: Duration) {
    // The token at index `n` is cancelled when `n` steps have begun.
    let progress: Vec<_> = (0..=steps.len()).map(|_| CancellationToken::new()).collect();
    progress[0].cancel();
    let mut next_takeover = None;
    for (step, begun) in steps.iter_mut().zip(&progress[1..]).rev() {
        step.faults.iter_mut().for_each(|fault| fault.early_end.clone_from(&next_takeover));
        if step.takes_over {
            next_takeover = Some(begun.clone());
        }
    }
    let steps = steps.into_iter().zip(progress.windows(2)).map(|(mut step, tokens)| async move {
        tokens[0].cancelled().await;
        step.wait(sim, hosts, end).await;
        tokens[1].cancel();
        let left = end.saturating_sub(sim.world.now());
        for fault in &mut step.faults {
            fault.lasts = fault.lasts.min(left).min(nemesis.longest);
            let spare = nemesis.end.saturating_sub(sim.world.now() + fault.lasts);
            fault.disk_wait.take_if(|wait| wait.patience + wait.outage > spare);
        }
        if !left.is_zero() {
            join_all(step.faults.into_iter().map(|fault| fault.run(sim, nemesis))).await;
        }
    });
    join_all(steps).await;
}

/// An ordinary burst, and its length.
fn draw_chain(rng: &mut Rng, targets: &[(u32, &Target)], nemesis: &Nemesis) -> (Plan, Duration) {
    let pace = duration_between(rng, FASTEST_PACE, SLOWEST_PACE.min(nemesis.longest));
    let count = rng.u32(1..=MAX_STEPS);
    let mut steps = vec![Step::draw(rng, targets, pace).into_first(rng)];
    for _ in 1..count {
        let repeated = steps[1..].last().filter(|_| rng.f64() < REPEAT_SHARE).cloned();
        steps.push(repeated.unwrap_or_else(|| Step::draw(rng, targets, pace)));
    }
    if nemesis.prefers_bursts {
        for step in &mut steps {
            step.maybe_wait_for_disks(rng, nemesis.longest);
        }
    }
    if nemesis.max_down.is_some() {
        // Only the first of several crashes may fit into the budget.
        for step in &mut steps {
            rng.shuffle(&mut step.faults);
        }
    }
    // On average, the next step begins after a quarter of the pace.
    (Plan::Chain(steps), whole_ms(pace.max(FASTEST_PACE) * (3 + count) / 4))
}

/// A burst of a single long fault, and its length. The others have time to replace the victim and to do new work. Then it comes back
/// with its old state.
fn draw_absence(rng: &mut Rng, targets: &[(u32, &Target)], nemesis: &Nemesis) -> (Plan, Duration) {
    let mut step = Step::draw(rng, targets, ABSENCE_PACE.min(nemesis.longest)).into_first(rng);
    step.trigger = Trigger::routine_reply();
    step.faults[0].victim = Victim::Coordinator;
    let length = step.faults[0].lasts + FASTEST_PACE;
    (Plan::Chain(vec![step]), length)
}

impl Step {
    fn draw(rng: &mut Rng, targets: &[(u32, &Target)], pace: Duration) -> Self {
        let target = *weighted(rng, targets);
        let is_crash = matches!(target.kind, Kind::BuiltIn(FaultKind::Crash | FaultKind::PowerLoss));
        let is_instant = is_crash && rng.f64() < INSTANT_RESTART_SHARE;
        let lasts = if is_instant { Duration::ZERO } else { whole_ms(pace / 2) + part_of(rng, pace) };
        let victims = if is_crash {
            crash_victims(rng, &target.candidates)
        } else {
            vec![if rng.f64() < CALLER_SHARE { Victim::Caller } else { Victim::Server }]
        };
        let takes_over = rng.f64() < TAKEOVER_SHARE;
        Self {
            delay: if takes_over { whole_ms(duration_between(rng, pace / 16, pace)) } else { Duration::ZERO },
            trigger: Trigger::follow_up(rng),
            patience: whole_ms(pace * 2 / 3),
            takes_over,
            faults: victims.into_iter().map(|victim| Fault::new(target, victim, lasts, rng)).collect(),
        }
    }

    /// Hosts write at slightly different times, so a crash of several at one moment would catch at most one of them in a write.
    fn maybe_wait_for_disks(&mut self, rng: &mut Rng, longest: Duration) {
        if self.faults.len() > 1 && rng.f64() < DISK_CRASH_SHARE {
            let skips = *weighted(rng, &DISK_SKIPS);
            // After an instant restart, callers send their requests again, which often repairs the damage.
            let outage = if rng.bool() { outage(rng).min(longest) } else { Duration::ZERO };
            for fault in &mut self.faults {
                fault.disk_wait =
                    Some(DiskWait { moment: Moment::Work(skips), patience: self.patience, outage });
            }
        }
    }

    fn into_first(self, rng: &mut Rng) -> Self {
        Self {
            delay: Duration::ZERO,
            trigger: Trigger::first(rng),
            patience: whole_ms(self.patience / 3),
            ..self
        }
    }

    /// Waits for the event, at most until `end`, and tells the faults about it.
    async fn wait(&mut self, sim: &Sim, hosts: &[Host], end: Duration) {
        let left = || end.saturating_sub(sim.world.now());
        sleep(self.delay.min(left())).await;
        let mut cue = self.trigger.wait(sim, hosts, self.patience.min(left())).await;
        if cue.is_none() {
            cue = self.trigger.on_any_topic().wait(sim, hosts, FASTEST_PACE.min(left())).await;
        }
        for fault in &mut self.faults {
            fault.cue.clone_from(&cue);
        }
    }
}

/// One end of a call, both ends, a random group, or all hosts.
fn crash_victims(rng: &mut Rng, candidates: &[Host]) -> Vec<Victim> {
    let all = candidates.iter().cloned().map(Victim::Host);
    match rng.u32(0..6) {
        0 => vec![Victim::Caller],
        1 => vec![Victim::Server],
        2 => vec![Victim::Caller, Victim::Server],
        3 => all.filter(|_| rng.bool()).collect(),
        _ => all.collect(),
    }
}
