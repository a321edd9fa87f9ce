//! A node that starts with another address than its cluster has saved for it.

use std::collections::BTreeMap;

use openraft::ChangeMembers;
use openraft::errors::RaftError;
use tokio::time::sleep;

use crate::node::{Leadership, Node};
use crate::proto::Member;

impl Node {
    /// Saves the `listed` address if this node is the only member. Otherwise, logs the commands that change it: the directory
    /// may be a copy, which must not take the place of the original.
    pub(super) async fn correct_address(self, listed: String) {
        let (id, raft) = (self.id(), &self.inner.raft);
        let Ok(members) = raft.with_raft_state(|state| state.membership_state.effective().clone()).await
        else {
            return;
        };
        let Some(Member { address: saved }) = members.get_node(&id).filter(|saved| saved.address != listed)
        else {
            return;
        };
        if members.nodes().count() > 1 {
            return tracing::warn!(
                "the cluster knows this node at {saved}. If {listed} is right, run `raft member remove {id}`, \
                 `raft member add {id}={listed}` and `raft member promote {id}`"
            );
        }
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, Member { address: listed })]));
        loop {
            // If the node has stopped, the change says so.
            drop(self.leadership().wait_for(Leadership::is_leading).await);
            // A change is refused until the leader has committed an entry of its term, and during another change.
            let _ = self.linearize(crate::Consistency::Linearizable, None).await;
            match raft.change_membership(change.clone(), true).await {
                Ok(_) | Err(RaftError::Fatal(_)) => return,
                Err(error) => tracing::warn!("the address of this node is still {saved}: {error}"),
            }
            sleep(self.inner.options.heartbeat_interval).await;
        }
    }
}
