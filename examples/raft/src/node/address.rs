//! A node that starts with another address than its cluster has saved for it.

use std::collections::BTreeMap;

use openraft::ChangeMembers;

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
        // If the node has stopped, the change says so.
        drop(self.leadership().wait_for(Leadership::is_leading).await);
        // A change is refused until the leader has committed an entry of its term.
        let _ = self.linearize(crate::Consistency::Linearizable, None).await;
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, Member { address: listed })]));
        if let Err(error) = raft.change_membership(change, true).await {
            tracing::warn!("the address of this node stays {saved} until its next start: {error}");
        }
    }
}
