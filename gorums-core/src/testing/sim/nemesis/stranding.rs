//! A burst that leaves a write on one node, and lets the other nodes go on without it.
//!
//! The write reaches its first node, and the others crash, so that it fails. When they are back, the first node is away until the
//! next write has succeeded. Then the protocol has to reconcile two writes that know nothing of each other.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::fault::{Fault, Victim};
use super::trigger::{Cue, Trigger};
use super::{Nemesis, Target, draw};
use crate::testing::sim::activity::Action;
use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;
use crate::testing::sim::world::Role;

/// Time for a few calls of a workload's writers.
const PATIENCE: Duration = Duration::from_millis(400);
/// Time to reconnect, to elect a leader, and to write.
const LONGEST_ABSENCE: Duration = Duration::from_millis(900);

pub(super) struct Stranding {
    trigger: Trigger,
    outage: Duration,
    /// One for each host that may crash.
    crashes: Vec<Fault>,
    /// Hits the node that has the write.
    absence: Fault,
}

impl Stranding {
    pub(super) fn draw(rng: &mut Rng, crash: &Target, absence: &Target, longest: Duration) -> Self {
        let outage = draw::outage(rng).min(longest);
        let fault = |host: &Host| Fault::new(crash.clone(), Victim::Host(host.clone()), outage, rng.fork());
        let crashes = crash.candidates.iter().map(fault).collect();
        let absence = Fault::new(absence.clone(), Victim::Server, LONGEST_ABSENCE.min(longest), rng.fork());
        Self { trigger: Trigger::write_arrives(rng), outage, crashes, absence }
    }

    pub(super) fn length(&self) -> Duration {
        PATIENCE + self.outage + self.absence.lasts
    }

    pub(super) fn faults_mut(&mut self) -> impl Iterator<Item = &mut Fault> {
        self.crashes.iter_mut().chain([&mut self.absence])
    }

    pub(super) async fn run(self, sim: &Sim, nemesis: &Nemesis, hosts: &[Host], end: Duration) {
        let Self { trigger, outage, mut crashes, mut absence } = self;
        let left = || end.saturating_sub(sim.world.now());
        // It may wait for as long as half of the absence still fits.
        let patience = left().saturating_sub(outage + absence.lasts / 2);
        let Some(cue) = trigger.wait(sim, hosts, patience).await.filter(|_| left() > outage) else { return };

        let is_hit = |host: &Host| *host != cue.server && (host.role != Role::Client || *host == cue.caller);
        crashes.retain(|fault| matches!(&fault.victim, Victim::Host(host) if is_hit(host)));
        for fault in &mut crashes {
            fault.cue = Some(cue.clone());
        }
        join(join_all(crashes.into_iter().map(|fault| fault.run(sim, nemesis))), sleep(outage)).await;

        let (written, lasts) = (CancellationToken::new(), absence.lasts.min(left()));
        let cue = Cue { text: format!("the outage ends that began as {}", cue.text), ..cue };
        (absence.cue, absence.early_end, absence.lasts) = (Some(cue), Some(written.clone()), lasts);
        let write = sim.next_action(|action| {
            matches!(action, Action::Returned { is_write: true }).then(|| written.cancel())
        });
        // The absence ends by itself if no write succeeds.
        let ((), _) = join(absence.run(sim, nemesis), timeout(lasts, write)).await;
    }
}
