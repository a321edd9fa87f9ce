//! A burst that strands a write on one node until the next write has succeeded.
//!
//! The protocol must then reconcile two writes that are unaware of each other. In one form, the other nodes
//! crash so that the write fails, and when they return, the first node is unavailable. In the other form, the
//! write is held on its way to the other nodes, and is delivered after a later write has overtaken it.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::draw::{outage, weighted};
use super::fault::{Fault, Victim};
use super::kind::FaultKind;
use super::trigger::Trigger;
use super::{Nemesis, Target};
use crate::testing::sim::activity::Action;
use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;

/// How long to wait for a write to strand. It lets a workload's writers make a few calls.
const PATIENCE: Duration = Duration::from_millis(400);
/// The maximum time for which the node with the stranded write is unavailable. It lets the other nodes
/// reconnect, elect a leader, and write.
const LONGEST_SEPARATION: Duration = Duration::from_millis(900);
/// The maximum time for which a write is held. It is shorter than [`LONGEST_SEPARATION`], because no host has
/// to reconnect.
const LONGEST_HOLD: Duration = Duration::from_millis(600);
/// The probability that the write is held on its links, rather than made to fail by crashes. Holding it takes
/// less time.
const HELD_SHARE: f64 = 0.4;

pub(super) struct Stranding {
    trigger: Trigger,
    /// How long the crashed hosts stay down. Zero if the write is held.
    outage: Duration,
    /// One fault for each host that may crash.
    crashes: Vec<Fault>,
    /// Keeps the write from reaching the other nodes until the next write has succeeded.
    separation: Fault,
}

impl Stranding {
    /// Draws a burst that strands a write. `absences` lists the kinds of faults that make a node unavailable
    /// without losing its memory. Returns `None` if the nemesis may not inject the faults that this burst
    /// needs.
    pub(super) fn draw(
        rng: &mut Rng,
        targets: &[Target],
        absences: &[(u32, &Target)],
        longest: Duration,
    ) -> Option<Self> {
        let trigger = Trigger::write_arrives(rng);
        if rng.f64() < HELD_SHARE {
            let hold = Target::find(targets, FaultKind::Hold)?;
            let separation = Fault::new(hold, Victim::RestOfCall, LONGEST_HOLD.min(longest), rng);
            return Some(Self { trigger, outage: Duration::ZERO, crashes: Vec::new(), separation });
        }

        let crash = Target::find(targets, FaultKind::Crash).filter(|_| !absences.is_empty())?;
        let outage = outage(rng).min(longest);
        let absence = *weighted(rng, absences);
        let fault = |host: &Host| Fault::new(crash, Victim::Host(host.clone()), outage, rng);
        let crashes = crash.candidates.iter().map(fault).collect();
        let separation = Fault::new(absence, Victim::Server, LONGEST_SEPARATION.min(longest), rng);
        Some(Self { trigger, outage, crashes, separation })
    }

    /// Returns the burst's expected length. The next write usually ends the separation within half of its
    /// maximum duration.
    pub(super) fn length(&self) -> Duration {
        PATIENCE + self.outage + self.separation.duration / 2
    }

    pub(super) fn faults_mut(&mut self) -> impl Iterator<Item = &mut Fault> {
        self.crashes.iter_mut().chain([&mut self.separation])
    }

    /// Runs the burst. The separation may continue into the next burst, but not beyond the end of the
    /// nemesis.
    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis, hosts: &[Host]) {
        let Self { trigger, outage, mut crashes, mut separation } = self;
        let remaining = || nemesis.end.saturating_sub(sim.world.now());

        // Limit the wait for a write, so that at least a quarter of the `separation` fault falls within this
        // burst.
        let patience = remaining().saturating_sub(outage).min(PATIENCE + separation.duration / 4);
        let Some(mut cue) = trigger.wait(sim, hosts, patience).await.filter(|_| remaining() > outage) else {
            return;
        };

        if !crashes.is_empty() {
            let is_hit = |host: &Host| *host != cue.server && (!host.is_client() || *host == cue.caller);
            crashes.retain(|fault| matches!(&fault.victim, Victim::Host(host) if is_hit(host)));
            for fault in &mut crashes {
                fault.cue = Some(cue.clone());
            }
            join(join_all(crashes.into_iter().map(|fault| fault.run(sim, nemesis))), sleep(outage)).await;
            cue.text = format!("the outage ends (it began as {})", cue.text);
            cue.at = sim.world.now();
        } else if sim.world.nodes_talk() {
            // The receiving node forwards the write, so it acts as the coordinator.
            separation.victim = Victim::Coordinator;
            cue = cue.at_server();
        }

        let written = CancellationToken::new();
        let duration = separation.duration.min(remaining());
        separation.cue = Some(cue);
        separation.early_end = Some(written.clone());
        separation.duration = duration;

        let write = sim.next_action(|action| {
            matches!(action, Action::Returned { is_write: true }).then(|| written.cancel())
        });
        // If no write succeeds, the separation ends on its own.
        let ((), _) = join(separation.run(sim, nemesis), timeout(duration, write)).await;
    }
}
