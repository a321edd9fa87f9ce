//! The phase of a workload that requires progress while servers are unavailable.
//!
//! Like the liveness mode of `TigerBeetle`'s VOPR, it keeps enough nodes healthy and does not heal the
//! others, so a stuck service cannot wait out the fault. An outage ends on progress and not on a timer, so
//! the service's timeouts do not matter.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{select_all, try_join};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::progress::{OperationKind, ProgressCheck};
use crate::testing::sim::activity::Action;
use crate::testing::sim::coverage::OutageCoverage;
use crate::testing::sim::history::{Access, Model};
use crate::testing::sim::host::Host;
use crate::testing::sim::nemesis::{Outage, ServerId};
use crate::testing::sim::script::{Sim, names};
use crate::testing::sim::trace::HostId;
use crate::testing::sim::world::{Problem, Status};

/// The shortest healthy period before and after an outage. It lets nodes reconnect, and most clients run an
/// operation.
const SHORTEST_REST: Duration = Duration::from_secs(2);
/// How long an outage continues after the service has made progress. The busiest reader pauses for at most
/// this long, so it has a chance to read from a deposed leader that does not yet know it has been replaced.
const LINGER: Duration = Duration::from_millis(200);
/// Bounds an extended outage if the recovery time is practically unlimited. Leases are rarely longer.
const LONGEST_EXTENSION: Duration = Duration::from_secs(300);

pub(super) struct OutagePhase<'a, M: Model> {
    pub(super) sim: &'a Sim,
    pub(super) shared: &'a Shared<M>,
    pub(super) clients: &'a [Host],
}

impl<M: Model> OutagePhase<'_, M> {
    pub(super) async fn run(&self) -> Result<(), Problem> {
        let workload = &self.shared.workload;
        if workload.tolerance.allows_outages() {
            let servers = self.sim.hosts_where(|host| !host.is_client() && host.status() != Status::Finished);
            self.record(|coverage| coverage.servers.extend(servers.iter().map(ServerId::of)));
        }

        let outages = Outage::draw_all(self.sim, &workload.nemesis, &workload.tolerance);
        if outages.is_empty() {
            return Ok(());
        }

        // A restarted client gets its own recovery time.
        let checks = 1 + u32::from(workload.tolerance.restarts_client);
        let mut rest = SHORTEST_REST;
        for mut outage in outages {
            let cost_before = self.sim.world.cost();
            self.wait_for_recovery(&outage).await?;
            let sent = self.count_messages_for(rest).await;
            let writer = self.clients_with(Access::Write).chain(self.clients_with(Access::Read)).next();

            let extension = if outage.is_extended {
                LONGEST_EXTENSION.min(workload.recovery_time / 2)
            } else {
                Duration::ZERO
            };
            let limit = workload.recovery_time.saturating_mul(checks).saturating_add(extension);

            if outage.plan(&sent, writer.map(|index| &self.clients[index]), limit) {
                let began = self.sim.world.now();
                self.restart_time_limit(began + extension);
                try_join(self.require_progress(&outage, extension), outage.run().map(Ok)).await?;
                let ended = self.sim.world.now();
                self.restart_time_limit(ended);
                // Wait at least as long as the outage took, because a service that is slow to notice a
                // failure may be just as slow to notice that the node is back.
                rest = rest.max(ended.saturating_sub(began));
            }

            if outage.is_single_tier() {
                let cost = self.sim.world.cost().saturating_sub(cost_before);
                self.sim.world.state.lock().added_cost += cost;
            }
        }
        sleep(SHORTEST_REST).await;
        Ok(())
    }

    /// Waits until operations succeed, and no host is recovering. A host that takes too long counts as failed
    /// in the next outage.
    async fn wait_for_recovery(&self, outage: &Outage<'_>) -> Result<(), Problem> {
        let check = self.start_check(None);
        self.wait_until(&check, || self.stuck(&check).is_empty() && !outage.has_recovering_hosts()).await;

        if self.stuck(&check).is_empty() || outage.exceeds_tolerance() {
            return Ok(());
        }
        Err(self.shared.workload.no_recovery(&self.describe_stuck(&check)))
    }

    /// Waits for `extension`, and then ends the outage as soon as the service makes progress. Ends the outage
    /// early if the script causes more failures than are tolerated.
    async fn require_progress(&self, outage: &Outage<'_>, extension: Duration) -> Result<(), Problem> {
        let world = &self.sim.world;
        let resume_reader = self.idle_one_reader();
        if !extension.is_zero() {
            // Wait for the whole extension, unless too many hosts fail in the meantime.
            let check = self.start_check(None);
            let _ = timeout(extension, self.wait_until(&check, || outage.exceeds_tolerance())).await;
        }

        let check = self.start_check(None);
        let began = world.now();

        let is_over = || {
            let stuck = self.stuck(&check);
            if stuck.iter().all(|(access, _)| *access == Access::Read) {
                resume_reader.cancel();
            }
            stuck.is_empty() || outage.exceeds_tolerance()
        };

        let has_ended = self.wait_until(&check, is_over).await;
        resume_reader.cancel();
        if !has_ended {
            return Err(Problem::new("no progress", self.describe_stall("the service", outage, &check)));
        }

        if check.pending().is_empty() {
            let took = world.now().saturating_sub(began);
            self.record(|coverage| {
                coverage.times_to_progress.push(took);
                coverage.taken_out.extend(outage.victims());
            });
        }
        if !outage.exceeds_tolerance() {
            world.announce("the service has made progress");
            self.require_progress_after_restart(outage).await?;
            sleep(LINGER).await;
        }
        outage.end();
        Ok(())
    }

    /// If the outage restarts a client, waits until each kind of operation has succeeded on that client. The
    /// other clients are already connected, so their progress would hide a failure to start.
    async fn require_progress_after_restart(&self, outage: &Outage<'_>) -> Result<(), Problem> {
        let Some(client) = outage.restart_client().await else { return Ok(()) };
        self.restart_time_limit(self.sim.world.now());

        let check = self.start_check(Some(client));
        let is_over =
            || self.stuck(&check).is_empty() || outage.exceeds_tolerance() || outage.is_disturbed(client);
        if !self.wait_until(&check, is_over).await {
            let text = self.describe_stall("a restarted client", outage, &check);
            return Err(Problem::new("no progress after a restart", text));
        }

        if check.pending().is_empty() {
            self.record(|coverage| coverage.client_restarts += 1);
            self.sim.world.announce(format_args!("{client} is working again"));
        }
        Ok(())
    }

    /// If there are several read-only clients, pauses one of them until the returned token is cancelled.
    /// Active clients soon abandon an unresponsive leader, so only a paused one will read from that leader
    /// when it comes back.
    fn idle_one_reader(&self) -> CancellationToken {
        let only_reads = |index: &usize| self.shared.workload.generators(*index, Access::Write).is_empty();
        let reader = self.clients_with(Access::Read).filter(only_reads).skip(1).last();
        let resume = CancellationToken::new();
        self.shared.idle_reader.replace(reader.map(|index| (index, resume.clone())));
        resume
    }

    /// Starts a progress check. With a `client`, it covers the kinds of operation that this client runs.
    /// Otherwise, it covers all kinds, on any client.
    fn start_check(&self, client: Option<&Host>) -> Rc<ProgressCheck> {
        let workload = &self.shared.workload;
        let writes = match self.clients.iter().position(|host| Some(host) == client) {
            Some(index) => workload.generators(index, Access::Write),
            None => &workload.writes,
        };
        let reads = (0..workload.reads.len()).map(|index| (Access::Read, index));
        let writes = (0..writes.len()).map(|index| (Access::Write, index));

        let check = Rc::new(ProgressCheck::new(reads.chain(writes), client.cloned()));
        self.shared.check.replace(check.clone());
        check
    }

    /// Waits for the condition, and returns whether it became true within the recovery time.
    async fn wait_until(&self, check: &ProgressCheck, condition: impl Fn() -> bool) -> bool {
        let events = [&check.succeeded, &self.sim.world.faults_changed, &self.sim.world.host_finished];
        let wait = async {
            while !condition() {
                select_all(events.map(|event| Box::pin(event.notified()))).await;
            }
        };
        timeout(self.shared.workload.recovery_time, wait).await.is_ok()
    }

    /// Returns the kinds that have yet to succeed, except for those whose clients were stopped by the script
    /// or by shrinking.
    fn stuck(&self, check: &ProgressCheck) -> Vec<OperationKind> {
        check
            .pending()
            .into_iter()
            .filter(|(access, _)| self.clients_with(*access).next().is_some())
            .collect()
    }

    fn describe_stall(&self, subject: &str, outage: &Outage<'_>, check: &ProgressCheck) -> String {
        format!(
            "{subject} made no progress within {:?} during an outage of {}. These operations are \
             stuck:{}\nIf failover is just slow, raise `Workload::recovery_time`.",
            self.shared.workload.recovery_time,
            names(&outage.faulty_hosts()),
            self.describe_stuck(check),
        )
    }

    /// Returns one entry per stuck kind. If a kind was never attempted, describes what its clients are doing
    /// instead.
    fn describe_stuck(&self, check: &ProgressCheck) -> String {
        let progress = self.shared.progress.borrow();
        let mut entries = BTreeSet::new();
        for kind in self.stuck(check) {
            if let Some(attempts) = check.describe(kind) {
                entries.insert(attempts);
            } else {
                let clients = self.clients_with(kind.0).filter(|index| check.includes(&self.clients[*index]));
                entries.extend(clients.map(|index| progress[index].describe(&self.clients[index])));
            }
        }
        entries.iter().flat_map(|entry| ["\n  ", entry]).collect()
    }

    /// Returns the indices of the running clients that perform this kind of access.
    fn clients_with(&self, access: Access) -> impl Iterator<Item = usize> {
        (0..self.clients.len()).filter(move |index| {
            self.clients[*index].status() == Status::Running
                && !self.shared.workload.generators(*index, access).is_empty()
        })
    }

    /// Sleeps, and returns how many messages each host sent in the meantime.
    async fn count_messages_for(&self, time: Duration) -> BTreeMap<HostId, usize> {
        let mut sent = BTreeMap::new();
        let count = self.sim.next_action(|action| {
            if let Action::Sent(message) = action {
                *sent.entry(message.from?).or_default() += 1;
            }
            None::<()>
        });
        // `count` never completes, so the timeout is expected.
        let _ = timeout(time, count).await;
        sent
    }

    /// Updates the outage coverage. `change` runs under the world's lock.
    fn record(&self, change: impl FnOnce(&mut OutageCoverage)) {
        change(self.sim.world.state.lock().coverage.outages.get_or_insert_default());
    }

    /// Restarts the run's time limit at `start`, so that several slow failovers do not add up to exceed it.
    fn restart_time_limit(&self, start: Duration) {
        self.sim.world.state.lock().time_limit_start = start;
    }
}
