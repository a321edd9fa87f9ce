//! The fault budget, which limits how many nodes may be down or recovering at the same time.

use std::time::Duration;

use tokio::time::timeout;

use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;
use crate::testing::sim::trace::HostId;

/// How long a crash waits until the `max_down` limit allows it: enough for a reconnect and a few round trips.
/// A waiting crash starts the moment another node reports recovery, which tests whether that node reported it
/// too early.
const PATIENCE: Duration = Duration::from_millis(500);

/// Waits at most `limit` for `victim` to be allowed to go down. Returns whether it is allowed now.
pub(super) async fn wait_for_room(sim: &Sim, max_down: usize, victim: &Host, limit: Duration) -> bool {
    let room = async {
        while !victim.may_go_down(max_down) {
            sim.world.faults_changed.notified().await;
        }
    };
    timeout(PATIENCE.min(limit), room).await.is_ok()
}

impl Host {
    /// Reports that this host has recovered from its last crash. Until then, it counts as failed in a
    /// workload's outages and, if it is a node, against [`Nemesis::max_down`](super::Nemesis::max_down). Call
    /// it at every start, including the first.
    pub fn recovered(&self) {
        self.with_state(|host| host.reports_recoveries = true);
        if self.is_up() && self.with_state(|host| std::mem::take(&mut host.is_recovering)) {
            self.world.state.lock().coverage.recoveries += 1;
            self.world.announce(format_args!("{self} has recovered"));
        }
    }

    /// Returns whether fewer than `max_down` other nodes are down or recovering.
    pub(in crate::testing::sim) fn may_go_down(&self, max_down: usize) -> bool {
        let count = self.world.state.lock().hosts.len();
        let hosts = (0..count).map(|index| Self::new(&self.world, HostId(index)));
        let others = hosts.filter(|host| host != self && host.is_node());
        others.filter(|host| !host.is_up() || host.with_state(|host| host.is_recovering)).count() < max_down
    }
}
