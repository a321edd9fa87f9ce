//! Decides which peers a node accepts before it knows its cluster id.
//!
//! Until then, gorums' own cluster id check accepts every caller. If the node ran at an address that belongs
//! to another cluster, that cluster could take it over. It therefore follows a peer that has a cluster id
//! only after one of its own members has reported the same id.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use gorums::{ClusterId, MetadataMap, ServerContext, Status};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::cluster_id::{self, SharedKnowledge};
use crate::network::peers::Peers;
use crate::proto::{IdentifyRequest, IdentityNodeClient};
use crate::storage::Raft;
use crate::types::Id;

/// The metadata key that carries the sender's applied cluster id.
const CLUSTER: &str = "raft-cluster";

/// Builds the metadata that tells a peer which cluster this node belongs to.
pub(crate) fn introduction(knowledge: &SharedKnowledge) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    if let Some(Ok(id)) = knowledge.borrow().applied.map(|id| id.to_string().parse()) {
        metadata.insert(CLUSTER, id);
    }
    metadata
}

/// Checks that calls from peers come from this node's cluster.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    raft: Raft,
    peers: Arc<Peers>,
    /// The cluster id of the last peer that was rejected.
    doubted: watch::Sender<Option<ClusterId>>,
}

impl Admission {
    pub(crate) fn new(raft: Raft, peers: Arc<Peers>) -> Self {
        Self { raft, peers, doubted: watch::Sender::new(None) }
    }

    pub(crate) fn check(&self, ctx: &ServerContext, sender: Id) -> Result<(), Status> {
        let Some(theirs) = ctx.metadata().get(CLUSTER).and_then(|id| id.to_str().ok()?.parse().ok()) else {
            return Ok(());
        };

        let (expected, is_certain) = {
            let known = self.peers.knowledge.borrow();
            (known.expected(), known.applied.or(known.learned).is_some())
        };
        if expected == theirs {
            return Ok(());
        }
        if is_certain {
            return Err(Status::failed_precondition(format!(
                "this node belongs to cluster {expected}, not {theirs}"
            )));
        }

        if self.must_trust(sender) {
            self.learn(theirs);
            return Ok(());
        }

        self.doubted.send_replace(Some(theirs));
        Err(Status::failed_precondition(format!(
            "this node has no cluster id yet, and no member has confirmed cluster {theirs}"
        )))
    }

    /// Returns whether this node must accept the sender's cluster id without confirmation. A node that is
    /// joining, or has missed membership changes, may know no member that could confirm the id.
    fn must_trust(&self, sender: Id) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let knows = |id| metrics.membership_config.membership().get_node(&id).is_some();
        !knows(metrics.id) || (metrics.last_log_index > Some(0) && !knows(sender))
    }

    fn learn(&self, id: ClusterId) {
        self.peers.knowledge.send_modify(|known| _ = known.learned.get_or_insert(id));
    }

    /// Asks the members to confirm the cluster id of each rejected peer. Runs until the future is dropped.
    pub(crate) async fn ask_members(self, timeout: Duration) {
        let mut doubted = self.doubted.subscribe();
        while doubted.changed().await.is_ok() {
            let Some(theirs) = *doubted.borrow_and_update() else { continue };
            let membership = self.raft.metrics().borrow_watched().membership_config.clone();
            let Ok(members) = self.peers.of_any_cluster(membership.nodes()) else { continue };

            let mut answers: FuturesUnordered<_> = members
                .iter()
                .map(|node| node.identify_cluster(IdentifyRequest {}).timeout(timeout).send())
                .collect();
            while let Some(answer) = answers.next().await {
                if answer.is_ok_and(|answer| cluster_id::decode(&answer.cluster) == Some(theirs)) {
                    self.learn(theirs);
                    break;
                }
            }
        }
    }
}
