//! Stops a node that runs on an old copy of its directory. Its vote could elect a leader that lacks acknowledged writes.

use futures_util::future::join_all;
use gorums::{ServerContext, Status};
use openraft::async_runtime::watch::WatchReceiver;

use crate::node::Node;
use crate::proto::{Acknowledged, AcknowledgedRequest, Witness, WitnessNodeClient};
use crate::storage::{LogStore, REPLACE};
use crate::types::{Id, LogId};

impl Node {
    /// Keeps the table of acknowledgements up to date with the voters and, on the leader, with their progress.
    pub(super) async fn track_acknowledgements(self) {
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
                    table.record(id, entry);
                }
            }
            table.retain(is_voter);
        }
    }

    /// Asks the other members for their tables, during the election timeout in which a restarted node does not vote. Without a
    /// leader, none of them might call this node before it has won an election.
    pub(super) async fn ask_witnesses(self) {
        let (peers, timeout) = (&self.inner.peers, self.inner.options.election_timeout);
        let wait = self.inner.raft.wait(None);
        let Ok(metrics) = wait.metrics(|now| now.membership_config.nodes().next().is_some(), "members").await
        else {
            return;
        };
        let others = metrics.membership_config.nodes().filter(|(id, _)| **id != self.id());
        let Ok(others) = peers.of_any_cluster(others) else { return };
        others.set_cluster_id(peers.knowledge.borrow().expected());
        let calls = others.iter().map(|witness| async move {
            let call = witness.get_acknowledged(AcknowledgedRequest {}).wait_for_ready(true).timeout(timeout);
            if let Ok(table) = call.await {
                peers.acknowledgements.merge(&table);
            }
        });
        join_all(calls).await;
    }

    /// Waits for the proof of a rollback. Marks the log first, so that a restart beside other peers does not hide it, and then
    /// stops the engine, which makes the node [fail](Self::failed).
    pub(super) async fn stop_on_rollback(self, log: LogStore) {
        let entry = self.inner.peers.acknowledgements.wait_for_loss().await;
        self.inner.raft.runtime_config().elect(false);
        if let Err(error) = log.save_lost_entry(entry).await {
            tracing::warn!("cannot mark the directory as an old copy: {error}");
        }
        self.stop_engine().await;
    }
}

/// The error of a node that has lost this entry.
pub(super) fn explain(node: Id, entry: LogId) -> String {
    format!(
        "node {node} has gone back in time: its directory is an old copy, or its disk has dropped writes. The log lacks entry {}. \
         {REPLACE}",
        entry.index()
    )
}

/// Serves nodes that have restarted.
#[derive(Debug)]
pub(super) struct WitnessService(pub(super) Node);

impl Witness for WitnessService {
    async fn get_acknowledged(
        &self,
        _: &ServerContext,
        _: AcknowledgedRequest,
    ) -> Result<Acknowledged, Status> {
        // Without a cluster id, the server also accepts nodes of other clusters.
        let table = self.0.cluster_id().map(|_| self.0.inner.peers.acknowledgements.to_message());
        Ok(table.unwrap_or_default())
    }
}
