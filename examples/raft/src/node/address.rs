//! Detects member lists that differ between initial members, or from the cluster's saved membership.
//!
//! Each node keeps the list from its first start until the membership changes, and uses that list whenever it
//! is the leader. A typo could therefore go unnoticed for a long time, so it is reported immediately.

use std::collections::BTreeMap;

use common::options::node_list;
use openraft::errors::RaftError;
use openraft::{ChangeMembers, LogIdOptionExt};
use tokio::time::sleep;

use crate::node::{Leadership, Node};
use crate::proto::{EnrolRequest, Member};
use crate::storage::recovery_advice;
use crate::types::Id;

impl Node {
    /// Warns if another initial member was started with a different list than this node.
    pub(super) fn compare_initial_members(&self, request: &EnrolRequest) {
        let theirs: BTreeMap<_, _> = request.founders.clone().into_iter().collect();
        if let Some(own) = self.inner.listed.get().filter(|own| **own != theirs) {
            tracing::warn!(
                "node {} was started with --nodes {}, but this node was started with {}. Restart the node \
                 whose list is wrong, and follow the advice in its log",
                request.node,
                text_of(&theirs),
                text_of(own)
            );
        }
    }

    /// Compares the `listed` members with the saved ones.
    ///
    /// The sole member of a cluster adopts its new address. Any other node only logs the commands that change
    /// an address, because its directory may be a copy, which must not take over from the original.
    pub(super) async fn check_addresses(self, listed: BTreeMap<Id, Member>) {
        let members = self.inner.raft.with_raft_state(|state| state.membership_state.effective().clone());
        let Ok(members) = members.await else { return };
        let saved: BTreeMap<_, _> = members.nodes().map(|(id, member)| (*id, member.clone())).collect();
        if members.log_id().index() == Some(0) && !saved.keys().eq(listed.keys()) {
            tracing::warn!(
                "this node still uses the member list from its first start, {}. If {} is correct, change \
                 the members with `raft member`",
                text_of(&saved),
                text_of(&listed)
            );
        }

        let mut moved_voters = 0;
        for (&id, Member { address: old }) in &saved {
            let Some(Member { address: new }) = listed.get(&id).filter(|new| new.address != *old) else {
                continue;
            };
            if saved.len() == 1 && id == self.id() {
                return self.correct_address(old, new.clone()).await;
            }

            let name = if id == self.id() { "this node".to_owned() } else { format!("node {id}") };
            tracing::warn!(
                "the cluster expects {name} at {old}. If {new} is correct, run `raft member remove {id}`, \
                 `raft member add {id}={new}` and `raft member promote {id}`"
            );
            moved_voters += usize::from(members.voter_ids().any(|voter| voter == id));
        }

        if moved_voters > 0 && 2 * moved_voters >= members.voter_ids().count() {
            tracing::warn!(
                "these commands need a leader. If none is elected because the majority has moved, {}",
                recovery_advice(self.inner.program)
            );
        }
    }

    async fn correct_address(&self, saved: &str, listed: String) {
        let id = self.id();
        let raft = &self.inner.raft;
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, Member { address: listed })]));

        loop {
            // Ignore errors: if the node has stopped, `change_membership` reports it below.
            drop(self.leadership().wait_for(Leadership::is_leading).await);
            // The engine rejects a change until the leader has committed an entry in its term, and while
            // another change is in progress.
            let _ = self.linearize(crate::Consistency::Linearizable, None).await;

            match raft.change_membership(change.clone(), true).await {
                Ok(_) | Err(RaftError::Fatal(_)) => return,
                Err(error) => tracing::warn!("cannot update this node's address from {saved}: {error}"),
            }
            sleep(self.inner.options.heartbeat_interval).await;
        }
    }
}

fn text_of(members: &BTreeMap<Id, Member>) -> String {
    node_list(members.iter().map(|(id, member)| (id, &member.address)))
}
