//! Assigns the cluster id, when a cluster is bootstrapped or upgraded.

use gorums::ClusterId;
use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::cluster_id::Assignment;
use crate::network::Release;
use crate::node::Node;
use crate::node::proposals::write;
use crate::proto::ClusterIdentity;

impl Node {
    /// Returns the cluster id, or `None` until a leader has assigned one and this node has applied it.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        *self.inner.cluster_id.borrow()
    }

    pub(super) fn cluster_identity(&self) -> ClusterIdentity {
        let membership = self.inner.raft.metrics().borrow_watched().membership_config.clone();
        ClusterIdentity {
            cluster: self.cluster_id().map(|id| id.to_bytes().to_vec().into()).unwrap_or_default(),
            members: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }

    /// Proposes a cluster id if there is none yet. `is_new` means that no older release has used this node's
    /// data.
    pub(super) async fn assign_cluster_id(self, is_new: bool) {
        let options = &self.inner.options;
        let knowledge = &self.inner.peers.knowledge;
        let deadline = Instant::now() + options.election_timeout;

        while knowledge.borrow().applied.is_none() {
            // If the members' releases are still unknown at the deadline, assume that some member runs an old
            // one.
            let has_old = self.has_old_members(is_new).or((Instant::now() >= deadline).then_some(true));
            if let Some(takes_revision) = has_old {
                let assignment = Assignment { id: knowledge.borrow().expected(), takes_revision };
                match write(&self.inner.raft, assignment.command()).await {
                    Ok(_) => return,
                    Err(error) => tracing::debug!("cannot assign the cluster id: {error}"),
                }
            }
            sleep(options.heartbeat_interval).await;
        }
    }

    /// Returns whether any member runs a release without cluster ids, or `None` if too few members are
    /// connected to tell. In a new cluster, a quorum is enough.
    fn has_old_members(&self, is_new: bool) -> Option<bool> {
        let membership = self.inner.raft.metrics().borrow_watched().membership_config.clone();
        let release = |id| if id == self.id() { Release::Current } else { self.inner.peers.release(id) };
        if membership.nodes().any(|(id, _)| release(*id) == Release::Old) {
            return Some(true);
        }

        let is_current = |id| release(id) == Release::Current;
        let are_enough = if is_new {
            let mut sets = membership.membership().get_joint_config().iter();
            sets.all(|voters| 2 * voters.iter().filter(|id| is_current(**id)).count() > voters.len())
        } else {
            membership.nodes().all(|(id, _)| is_current(*id))
        };
        are_enough.then_some(false)
    }

    /// Keeps the cluster id of the connections and the server up to date, until the id is applied.
    pub(super) async fn publish_cluster_id(self) {
        let mut knowledge = self.inner.peers.knowledge.subscribe();
        loop {
            let applied = knowledge.borrow_and_update().applied;
            self.inner.peers.update_cluster_id();
            if let Some(id) = applied {
                self.inner.cluster_id.send_replace(applied);
                tracing::info!("this node belongs to cluster {id}");
                return;
            }

            if knowledge.changed().await.is_err() {
                return;
            }
        }
    }

    /// Purges the log up to and including an entry that was withheld from a peer, so that the engine sends
    /// that peer a snapshot instead. This takes two steps, each triggered by the entry being withheld:
    /// building a snapshot that includes the entry, and then purging the log.
    pub(super) async fn purge_withheld(self) {
        let raft = &self.inner.raft;
        let mut withheld = self.inner.peers.withheld.subscribe();

        while withheld.changed().await.is_ok() {
            let index = *withheld.borrow_and_update();
            self.wait_applied(index).await;

            let is_in_snapshot = raft.metrics().borrow_watched().snapshot.index() >= Some(index);
            let triggered = if is_in_snapshot {
                raft.trigger().purge_log(index).await
            } else {
                raft.trigger().snapshot().await
            };
            if triggered.is_err() {
                return;
            }
        }
    }
}
