//! How a founder with an empty directory finds out whether it has taken part before.
//!
//! Each directory has a random number. A founder enrols it with others, which store it, before it votes or takes entries. Of `n`
//! founders, `n / 2` others are enough until the cluster has had a leader, so that a majority can found it. Later it takes
//! `n - n / 2` others, of which at least one has stored any earlier number of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::monitor::Monitor;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use gorums::{Code, NodeError, ServerContext, Status};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{LogIdOptionExt, RaftMetrics};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::node::{Node, disk};
use crate::proto::{
    DiskRequest, DiskState, Disks, EnrolReply, EnrolRequest, Member, Roster, RosterNodeClient,
};
use crate::storage::LogStore;
use crate::types::{Id, Types};

/// How often a founder that has to wait says for whom.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A request, and where its answer goes.
pub(super) type Enrolment = (EnrolRequest, oneshot::Sender<Result<EnrolReply, Status>>);

impl Node {
    /// Asks the other founders until enough of them have stored the disk of this node. Returns false if it has lost its data.
    pub(super) async fn enrol(&self, founders: &BTreeMap<Id, Member>) -> bool {
        let options = &self.inner.options;
        let request = EnrolRequest {
            node: self.id(),
            disk: self.inner.disk,
            founders: founders.clone().into_iter().collect(),
        };
        let ask = async |id: Id, member: &Member| loop {
            // Each founder has connections of its own, because a wrong list may mix clusters.
            if let Ok(peer) = self.inner.peers.of_any_cluster([(&id, member)].into_iter()) {
                let call = peer.nodes()[0].enrol(request.clone()).wait_for_ready(true);
                match call.timeout(options.election_timeout).await {
                    Ok(reply) => break (id, reply),
                    Err(error) if is_of_old_release(&error) => break (id, EnrolReply::default()),
                    Err(error) => tracing::debug!("node {id} has not enrolled this node: {error:#}"),
                }
            }
            sleep(options.heartbeat_interval).await;
        };
        let others = founders.iter().filter(|(id, _)| **id != self.id());
        let mut silent: BTreeSet<_> = others.clone().map(|(id, _)| *id).collect();
        let mut answers: FuturesUnordered<_> = others.map(|(id, member)| ask(*id, member)).collect();
        let (mut needed, mut report_at) = (founders.len() / 2, Instant::now() + options.election_timeout);
        while founders.len() - 1 - silent.len() < needed {
            let Ok(answer) = tokio::time::timeout_at(report_at, answers.next()).await else {
                tracing::info!(
                    "this node has no data yet: waiting for nodes {silent:?} to confirm that it is new"
                );
                report_at += REPORT_EVERY;
                continue;
            };
            let Some((id, reply)) = answer else { break };
            if reply.has_lost_data {
                return false;
            }
            if reply.has_begun {
                needed = founders.len().div_ceil(2);
            }
            silent.remove(&id);
        }
        true
    }

    /// Answers founders one at a time, and tells the network which peers have taken part.
    pub(super) async fn keep_roster(
        self,
        log: LogStore,
        mut disks: Disks,
        mut requests: mpsc::Receiver<Enrolment>,
    ) {
        let mut changes = self.inner.raft.server_metrics();
        loop {
            let membership = changes.borrow_watched().membership_config.clone();
            let has_changed = membership.log_id().index() > Some(0);
            let has_taken_part =
                |id: &Id| disks.is_upgraded || has_changed || disks.enrolled.contains_key(id);
            self.inner.peers.veterans.send_replace(membership.voter_ids().filter(has_taken_part).collect());
            tokio::select! {
                biased;
                running = changes.changed() => if running.is_err() { return },
                Some((request, reply)) = requests.recv() => {
                    // The founder may have stopped waiting.
                    drop(reply.send(self.record(&log, &mut disks, &request).await));
                }
            }
        }
    }

    async fn record(
        &self,
        log: &LogStore,
        disks: &mut Disks,
        request: &EnrolRequest,
    ) -> Result<EnrolReply, Status> {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let has_begun = metrics.last_log_index > Some(0) || metrics.vote.committed;
        if has_begun && !shares_a_member(&metrics, request) {
            return Err(Status::failed_precondition("this node has other members: check --nodes"));
        }
        let has_lost_data = match disks.enrolled.get(&request.node) {
            Some(disk) => *disk != request.disk,
            None => has_begun && self.inner.peers.veterans.borrow().contains(&request.node),
        };
        if has_lost_data {
            tracing::warn!("node {} has lost its data: replace it with `raft member replace`", request.node);
        } else if !disks.enrolled.contains_key(&request.node) {
            let mut more = disks.clone();
            more.enrolled.insert(request.node, request.disk);
            log.save_disks(&more).await.map_err(|error| Status::internal(error.to_string()))?;
            *disks = more;
        }
        Ok(EnrolReply { has_lost_data, has_begun })
    }
}

/// Whether the founders include another member of this node's cluster, at its address.
fn shares_a_member(metrics: &RaftMetrics<Types>, request: &EnrolRequest) -> bool {
    let mut others = metrics.membership_config.nodes().filter(|(id, _)| **id != metrics.id);
    others.any(|(id, member)| request.founders.get(id) == Some(member))
}

/// Such a node keeps no roster, so it cannot object.
fn is_of_old_release(error: &NodeError) -> bool {
    error.status().is_some_and(|status| status.code() == Code::Unimplemented)
}

/// Serves founders, and leaders that look for a successor.
#[derive(Debug)]
pub(super) struct RosterService {
    pub(super) requests: mpsc::Sender<Enrolment>,
    pub(super) disk: Monitor,
    /// Whether a founder has to prove its id by its certificate.
    pub(super) certified: bool,
}

impl Roster for RosterService {
    async fn get_disk(&self, _: &ServerContext, _: DiskRequest) -> Result<DiskState, Status> {
        Ok(disk::state_of(&self.disk))
    }

    async fn enrol(&self, ctx: &ServerContext, request: EnrolRequest) -> Result<EnrolReply, Status> {
        let is_named = ctx
            .peer_certificates()
            .is_some_and(|shown| shown.node_ids().iter().any(|id| *id == request.node));
        if self.certified && !is_named {
            return Err(Status::permission_denied(format!(
                "the certificate does not name node {}",
                request.node
            )));
        }
        let (reply, answer) = oneshot::channel();
        // If the node has stopped, this drops `reply`.
        let _ = self.requests.send((request, reply)).await;
        answer.await.unwrap_or_else(|_| Err(Status::unavailable("the node has stopped")))
    }
}
