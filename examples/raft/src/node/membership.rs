//! Changes the cluster's membership.

use std::collections::BTreeSet;
use std::sync::Arc;

use common::addresses::warn_of_undialable;
use common::options::node_list;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use tokio::sync::watch;

use crate::error::Error;
use crate::network::Peers;
use crate::node::Node;
use crate::node::proposals::write_error;
use crate::node::quorum::QuorumCheck;
use crate::node::server_state::ServerState;
use crate::proto::{LogId, Member};
use crate::types::{Id, Types};

impl Node {
    /// Adds a learner, which receives the log but does not vote, and waits until it has caught up. This node
    /// must be the leader.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotLeader`] on a follower. Also fails if the change is rejected, for example because
    /// another one is in progress.
    pub async fn add_learner(&self, id: Id, address: String) -> Result<LogId, Error> {
        if let Some(known) = self.member(id).filter(|known| known.address != address) {
            // Only the leader may report that the node is already a member, because a follower may have
            // missed its removal.
            self.leads().map_err(|error| self.hinted(error))?;
            let error = format!("node {id} is already a member at {}: remove it first", known.address);
            return Err(Error::Invalid(error));
        }

        warn_of_undialable([(self.id(), self.inner.options.address.as_str()), (id, &address)]);
        self.wait_for_first_commit().await;

        let added = {
            let _permit = self.inner.change_permits.for_request().await;
            self.unless_hung(Box::pin(self.inner.raft.add_learner(id, Member { address }, false))).await?
        };
        let added = added.map_err(|error| self.refused(error))?.log_id;

        // Wait here instead of in the engine, which considers a node caught up as soon as it no longer needs
        // a snapshot. The node is already a member, even if this wait fails.
        let caught_up = self.wait_for_peers(|peers| peers.has(id, added.index()).then_some(())).await;
        caught_up.map_err(|_| Error::OutcomeUnknown)?;
        Ok((&added).into())
    }

    /// Makes exactly these nodes the voters, and demotes the other voters to learners. This node must be the
    /// leader, and hands leadership over afterwards if it is demoted.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`add_learner`](Self::add_learner). Also returns [`Error::Invalid`] if a
    /// new voter does not answer or has not caught up, because a quorum could depend on it, or if no majority
    /// of `voters` has answered within the election timeout.
    pub async fn set_voters(&self, voters: BTreeSet<Id>) -> Result<LogId, Error> {
        self.set_voters_with(voters, QuorumCheck::RecentAnswers).await
    }

    pub(super) async fn set_voters_with(
        &self,
        voters: BTreeSet<Id>,
        check: QuorumCheck,
    ) -> Result<LogId, Error> {
        let _permit = self.inner.change_permits.for_request().await;
        let known: BTreeSet<Id> = self.inner.raft.voter_ids().collect();
        for voter in voters.difference(&known) {
            self.check_ready(*voter).await?;
        }

        let retain = true;
        self.change(ChangeMembers::ReplaceAllVoters(voters), retain, check).await
    }

    /// Promotes a learner to voter, and removes the `replaced` node, if any, in the same change. This node
    /// must be the leader.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`set_voters`](Self::set_voters). Also returns [`Error::Invalid`] if the
    /// node would replace itself.
    pub async fn promote(&self, id: Id, replaced: Option<Id>) -> Result<LogId, Error> {
        self.promote_with(id, replaced, QuorumCheck::RecentAnswers).await
    }

    pub(super) async fn promote_with(
        &self,
        id: Id,
        replaced: Option<Id>,
        check: QuorumCheck,
    ) -> Result<LogId, Error> {
        replaced.map_or(Ok(()), |old| check_replacement(old, id))?;

        let _permit = self.inner.change_permits.for_request().await;
        self.check_ready(id).await?;

        let mut changes = vec![ChangeMembers::AddVoterIds(BTreeSet::from([id]))];
        changes.extend(replaced.map(|replaced| self.removal(replaced)));
        let retain = false;
        self.change(ChangeMembers::Batch(changes), retain, check).await
    }

    /// Removes a voter or learner from the cluster. This node must be the leader.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`add_learner`](Self::add_learner). Also returns [`Error::Invalid`] unless
    /// a majority of the remaining voters has answered within the election timeout.
    pub async fn remove(&self, id: Id) -> Result<LogId, Error> {
        self.remove_with(id, QuorumCheck::RecentAnswers).await
    }

    pub(super) async fn remove_with(&self, id: Id, check: QuorumCheck) -> Result<LogId, Error> {
        let _permit = self.inner.change_permits.for_request().await;
        let retain = false;
        self.change(self.removal(id), retain, check).await
    }

    fn removal(&self, id: Id) -> ChangeMembers<Id, Member> {
        if self.inner.raft.voter_ids().any(|voter| voter == id) {
            ChangeMembers::RemoveVoters(BTreeSet::from([id]))
        } else {
            ChangeMembers::RemoveNodes(BTreeSet::from([id]))
        }
    }

    pub(super) fn member(&self, id: Id) -> Option<Member> {
        let raft = self.inner.raft.metrics();
        raft.borrow_watched().membership_config.membership().get_node(&id).cloned()
    }

    /// Applies a membership change. If `retain` is set, former voters remain as learners.
    ///
    /// The caller must acquire a [permit](super::joint::ChangePermits) before it reads the current voters,
    /// and hold it until this returns.
    async fn change(
        &self,
        change: ChangeMembers<Id, Member>,
        retain: bool,
        check: QuorumCheck,
    ) -> Result<LogId, Error> {
        self.check_quorum(&change, check).await?;
        self.wait_for_first_commit().await;

        let before = self.membership_id();
        let changed = self.unless_hung(Box::pin(self.inner.raft.change_membership(change, retain))).await?;
        let changed = changed.map_err(|error| {
            // The engine may change the voters in two steps. If the membership has changed, the first step
            // may have taken effect, so the outcome is unknown.
            if self.membership_id() == before { self.refused(error) } else { Error::OutcomeUnknown }
        })?;

        self.wait_for_membership_metrics(changed.log_id).await;
        Ok((&changed.log_id).into())
    }

    /// Waits until the initial membership is committed, because a cluster's first leader rejects changes
    /// until then.
    ///
    /// This takes one round of replication. A leader without a quorum would wait forever, so this gives up
    /// after an election timeout and lets the engine reject the change.
    async fn wait_for_first_commit(&self) {
        let wait = self.inner.raft.wait(Some(self.inner.options.election_timeout));
        let committed =
            wait.metrics(|now| now.last_applied.is_some() || !now.state.is_leader(), "first commit");
        drop(self.unless_hung(Box::pin(committed)).await);
    }

    /// Waits until the metrics reflect a committed change, because the next change is checked against them.
    /// Errors are ignored, since the change is committed even if the node stops or hangs meanwhile.
    pub(super) async fn wait_for_membership_metrics(&self, change: crate::types::LogId) {
        let wait = self.inner.raft.wait(None);
        let published = wait.metrics(|now| *now.membership_config.log_id() >= Some(change), "members");
        drop(self.unless_hung(Box::pin(published)).await);
    }

    fn membership_id(&self) -> Option<crate::types::LogId> {
        *self.inner.raft.metrics().borrow_watched().membership_config.log_id()
    }

    fn refused(&self, error: RaftError<Types, openraft::errors::ClientWriteError<Types>>) -> Error {
        self.hinted(write_error(error))
    }

    /// Triggers a sync of the state, after which the log is purged except for the entries kept for lagging
    /// followers.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped.
    pub async fn compact(&self) -> Result<(), Error> {
        self.inner.raft.trigger().snapshot().await.map_err(|fatal| Error::Stopped(fatal.to_string()))
    }
}

/// Rejects replacing a node with itself, which would simply remove it.
pub(crate) fn check_replacement(old: Id, new: Id) -> Result<(), Error> {
    if old == new {
        return Err(Error::Invalid(format!(
            "node {old} cannot replace itself: give the new node an id that has never been used"
        )));
    }
    Ok(())
}

/// Logs each membership change, and closes the connections to nodes that leave the cluster.
pub(super) async fn forget_former(mut state: watch::Receiver<ServerState>, peers: Arc<Peers>) {
    let mut last = None;
    loop {
        let membership = state.borrow_and_update().membership_config.clone();
        if last.as_ref() != Some(&membership) {
            peers.retain(|id| membership.membership().get_node(&id).is_some());
            if membership.nodes().next().is_some() {
                let members = node_list(membership.nodes().map(|(id, member)| (id, &member.address)));
                let voters = membership.membership().get_joint_config();
                tracing::info!("the members are {members}; the voters are {voters:?}");
            }
            last = Some(membership);
        }

        if state.changed().await.is_err() {
            return;
        }
    }
}
