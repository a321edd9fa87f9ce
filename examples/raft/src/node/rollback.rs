//! Stops a node that runs on an old copy of its directory. Its vote could elect a leader that lacks acknowledged writes.

use futures_util::future::join_all;
use gorums::{Configuration, ServerContext, Status};
use openraft::async_runtime::watch::WatchReceiver;

use crate::node::Node;
use crate::node::roster::is_of_old_release;
use crate::proto::{
    Acknowledged, AcknowledgedRequest, HistoryNodeClient, Progress, Witness, WitnessNodeClient,
};
use crate::storage::LogStore;
use crate::types::Id;

impl Node {
    /// Counts all that is committed as written, because a client is about to rely on it. Only for an application that has
    /// [commands which are no writes](crate::Application::is_write), and only on the leader.
    pub fn count_as_written(&self) {
        let committed = self.inner.raft.metrics().borrow_watched().local_committed;
        if let Some(entry) = committed {
            self.inner.peers.acknowledgements.count_as_write(entry);
        }
    }

    /// Keeps the table of acknowledgements up to date with the voters and, on the leader, with their progress.
    pub(super) async fn track_acknowledgements(self, log: LogStore) {
        let (table, mut changes) = (&self.inner.peers.acknowledgements, self.inner.raft.metrics());
        let mut seen = (None, None);
        while changes.changed().await.is_ok() {
            let metrics = changes.borrow_watched();
            // The metrics also change with each heartbeat.
            if (&metrics.replication, metrics.local_committed) == (&seen.0, seen.1) {
                continue;
            }
            seen = (metrics.replication.clone(), metrics.local_committed);
            let voters = metrics.membership_config.membership().get_joint_config();
            let is_voter = |id| voters.iter().any(|voters| voters.contains(&id));
            for (&id, &matched) in metrics.replication.iter().flatten().filter(|(id, _)| is_voter(**id)) {
                if id == self.id() {
                    table.record_own(matched);
                }
                // A later leader may remove entries that are not committed.
                if let Some(entry) = matched.min(metrics.local_committed) {
                    table.record(id, entry, log.last_write());
                }
            }
            table.retain(is_voter);
        }
    }

    /// Asks the other members for their tables, during the election timeout in which a restarted node does not vote. Without a
    /// leader, none of them might call this node before it has won an election.
    pub(super) async fn ask_witnesses(self) {
        let (peers, timeout) = (&self.inner.peers, self.inner.options.election_timeout);
        let Some(others) = self.dial_members(|_| true).await else { return };
        let calls = others.iter().map(|witness| async move {
            let call = witness.get_progress(AcknowledgedRequest {}).wait_for_ready(true).timeout(timeout);
            let table = match call.await {
                Err(error) if is_of_old_release(&error) => {
                    witness.get_acknowledged(AcknowledgedRequest {}).timeout(timeout).await.map(Into::into)
                }
                answer => answer,
            };
            if let Ok(table) = table {
                peers.acknowledgements.merge(&table);
            }
        });
        join_all(calls).await;
    }

    /// New connections to the other members that are `wanted`. `None` if there are none.
    pub(super) async fn dial_members(&self, wanted: impl Fn(Id) -> bool) -> Option<Configuration> {
        let members =
            self.inner.raft.with_raft_state(|state| state.membership_state.effective().clone()).await.ok()?;
        let others = members.nodes().filter(|(id, _)| **id != self.id() && wanted(**id));
        let others = self.inner.peers.of_any_cluster(others).ok()?;
        others.set_cluster_id(self.inner.peers.knowledge.borrow().expected());
        Some(others)
    }

    /// The table for a peer that asks.
    pub(super) fn progress(&self) -> Progress {
        // Without a cluster id, the server also accepts nodes of other clusters.
        self.cluster_id().map(|_| self.inner.peers.acknowledgements.to_message()).unwrap_or_default()
    }

    /// Waits for the proof of a rollback or of a divergence. Marks the log first, so that a restart beside other peers does not
    /// hide it, and then stops the engine, which makes the node [fail](Self::failed).
    pub(super) async fn stop_on_flaw(self, log: LogStore) {
        let flaw = self.inner.peers.acknowledgements.wait_for_flaw().await;
        self.inner.raft.runtime_config().elect(false);
        if let Err(error) = log.save_flaw(flaw).await {
            tracing::warn!("cannot mark the directory as unusable: {error}");
        }
        self.stop_engine().await;
    }
}

/// Serves nodes of release 0.1.4 that have restarted.
#[derive(Debug)]
pub(super) struct WitnessService(pub(super) Node);

impl Witness for WitnessService {
    async fn get_acknowledged(
        &self,
        _: &ServerContext,
        _: AcknowledgedRequest,
    ) -> Result<Acknowledged, Status> {
        Ok(self.0.progress().into())
    }
}
