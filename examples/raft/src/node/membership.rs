//! Who belongs to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use common::addresses::warn_of_undialable;
use common::options::node_list;
use futures_util::future::BoxFuture;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};

use crate::error::Error;
use crate::network::Peers;
use crate::node::Node;
use crate::node::proposals::write_error;
use crate::node::quorum::QuorumCheck;
use crate::proto::{LogId, Member};
use crate::storage::Raft;
use crate::types::{Id, Types};

impl Node {
    /// Makes the first cluster of these nodes, by their ids and addresses, if the node does not belong to one yet. Every
    /// node of it may be told so, with the same members. Call it before the node serves: until then, it follows any leader.
    ///
    /// A node with an empty storage may have lost its data. So it takes part only once enough of the others have confirmed that
    /// it is new, which happens in the background. If it is not, it [fails](Self::failed). A node that lists only itself has
    /// nobody to ask, so list all members once the cluster has grown.
    ///
    /// # Errors
    ///
    /// The node itself is not a member, or has stopped.
    pub async fn initialize(&self, members: BTreeMap<Id, String>) -> Result<(), Error> {
        self.initialize_boxed(members).await
    }

    /// The box keeps the code in this crate, as in [`start_boxed`](Self::start_boxed).
    fn initialize_boxed(&self, members: BTreeMap<Id, String>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.begin_founding(members))
    }

    async fn begin_founding(&self, members: BTreeMap<Id, String>) -> Result<(), Error> {
        warn_of_undialable(members.iter().map(|(id, address)| (*id, address.as_str())));
        let members: BTreeMap<_, _> =
            members.into_iter().map(|(id, address)| (id, Member { address })).collect();
        let standing = &self.inner.standing;
        if self.inner.listed.set(members.clone()).is_ok() {
            self.spawn(self.clone().warn_of_second_cluster(members.clone()));
        }
        if standing.takes_part() {
            self.spawn(self.clone().check_addresses(members.clone()));
        }
        if self.inner.options.is_first_start && standing.takes_part() {
            tracing::warn!(
                "this node has data: remove `--first-start`, which could hide the loss of its directory"
            );
        }
        // The engine says what is wrong if this node is no member.
        let has_peers = members.len() > 1 && members.contains_key(&self.id());
        if has_peers && standing.begin_enrolling() {
            self.spawn(self.clone().found_once_enrolled(members));
        } else if !has_peers || standing.takes_part() {
            self.found(members).await?;
            standing.join();
        }
        Ok(())
    }

    async fn found_once_enrolled(self, members: BTreeMap<Id, Member>) {
        if !self.enrol(&members).await {
            return self.inner.standing.fail_enrolling();
        }
        // If this fails, the engine has stopped, and `failed` says why.
        if self.found(members).await.is_ok() {
            self.inner.standing.finish_enrolling();
        }
    }

    async fn found(&self, members: BTreeMap<Id, Member>) -> Result<(), Error> {
        match self.inner.raft.initialize(members).await {
            Ok(()) => {
                // Calls of peers are checked against the members in the metrics, which follow a moment later.
                let wait = self.inner.raft.wait(None);
                let shown =
                    wait.metrics(|now| now.membership_config.nodes().next().is_some(), "members").await;
                shown.map(drop).map_err(|error| Error::Stopped(error.to_string()))
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Error::Invalid(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(Error::Stopped(fatal.to_string())),
        }
    }

    /// Adds a node that gets the log and does not vote, and waits until it has caught up. Only on the leader.
    ///
    /// # Errors
    ///
    /// [`Error::NotLeader`], or what is wrong with the change, such as another one in progress.
    pub async fn add_learner(&self, id: Id, address: String) -> Result<LogId, Error> {
        if let Some(known) = self.member(id).filter(|known| known.address != address) {
            // Only the leader knows: another node may have missed the removal.
            self.leads().map_err(|error| self.hinted(error))?;
            let error = format!("node {id} is a member already, at {}: remove it first", known.address);
            return Err(Error::Invalid(error));
        }
        warn_of_undialable([(self.id(), self.inner.options.address.as_str()), (id, &address)]);
        self.wait_for_first_commit().await;
        let added = {
            let _permit = self.inner.change_permits.for_request().await;
            self.unless_hung(Box::pin(self.inner.raft.add_learner(id, Member { address }, false))).await?
        };
        let added = added.map_err(|error| self.refused(error))?.log_id;
        // The engine has an idea of its own of who has caught up: whoever gets no snapshot any more. The node is a member by now,
        // whatever comes of the waiting.
        let caught_up = self.wait_for_peers(|peers| peers.has(id, added.index()).then_some(())).await;
        caught_up.map_err(|_| Error::OutcomeUnknown)?;
        Ok((&added).into())
    }

    /// Lets exactly these nodes vote; former voters become learners. Only on the leader, which hands over afterwards if it is
    /// one of them.
    ///
    /// # Errors
    ///
    /// As [`add_learner`](Self::add_learner); and [`Error::Invalid`] if one of the new voters does not answer, or has not caught
    /// up: a quorum could depend on it. Likewise unless a majority of all these nodes has answered within the election timeout.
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
        self.change(ChangeMembers::ReplaceAllVoters(voters), true, check).await
    }

    /// Lets a learner vote, and takes another node out in the same change if there is one to be replaced. Only on the leader.
    ///
    /// # Errors
    ///
    /// As [`set_voters`](Self::set_voters); and [`Error::Invalid`] if the node is to replace itself.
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
        self.change(ChangeMembers::Batch(changes), false, check).await
    }

    /// Takes a node out of the cluster, a voter or a learner. Only on the leader.
    ///
    /// # Errors
    ///
    /// As [`add_learner`](Self::add_learner); and [`Error::Invalid`] unless a majority of the remaining voters has answered
    /// within the election timeout.
    pub async fn remove(&self, id: Id) -> Result<LogId, Error> {
        self.remove_with(id, QuorumCheck::RecentAnswers).await
    }

    pub(super) async fn remove_with(&self, id: Id, check: QuorumCheck) -> Result<LogId, Error> {
        let _permit = self.inner.change_permits.for_request().await;
        self.change(self.removal(id), false, check).await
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

    /// The caller needs a [permit](super::joint::ChangePermits) from before it has looked at the voters.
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
            // The engine takes two steps, and the first one may have taken effect.
            if self.membership_id() == before { self.refused(error) } else { Error::OutcomeUnknown }
        })?;
        self.wait_until_shown(changed.log_id).await;
        Ok((&changed.log_id).into())
    }

    /// The first leader of a cluster refuses changes until it has committed the founders' list. That takes one round of replication.
    /// A leader without a quorum would never get there, so this gives up after an election timeout, and leaves the refusal to the engine.
    async fn wait_for_first_commit(&self) {
        let wait = self.inner.raft.wait(Some(self.inner.options.election_timeout));
        let committed =
            wait.metrics(|now| now.last_applied.is_some() || !now.state.is_leader(), "first commit");
        drop(self.unless_hung(Box::pin(committed)).await);
    }

    /// Waits until the metrics show a committed change, because the next one is checked against them. If the node stops or hangs
    /// meanwhile, the change is committed all the same.
    pub(super) async fn wait_until_shown(&self, change: crate::types::LogId) {
        let wait = self.inner.raft.wait(None);
        let shown = wait.metrics(|now| *now.membership_config.log_id() >= Some(change), "members");
        drop(self.unless_hung(Box::pin(shown)).await);
    }

    fn membership_id(&self) -> Option<crate::types::LogId> {
        *self.inner.raft.metrics().borrow_watched().membership_config.log_id()
    }

    fn refused(&self, error: RaftError<Types, openraft::errors::ClientWriteError<Types>>) -> Error {
        self.hinted(write_error(error))
    }

    /// Syncs the state now, and cuts the log up to it, but for the entries that are kept.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub async fn compact(&self) -> Result<(), Error> {
        self.inner.raft.trigger().snapshot().await.map_err(|fatal| Error::Stopped(fatal.to_string()))
    }
}

/// Refuses to replace a node with itself, which would only remove it.
pub(crate) fn check_replacement(old: Id, new: Id) -> Result<(), Error> {
    if old == new {
        return Err(Error::Invalid(format!(
            "node {old} cannot replace itself: give the new node an id that was never used"
        )));
    }
    Ok(())
}

/// Logs each change of the members, and closes the connections to nodes that leave the cluster.
pub(crate) async fn forget_former(raft: Raft, peers: Arc<Peers>) {
    let mut metrics = raft.server_metrics();
    let mut last = None;
    loop {
        let membership = metrics.borrow_watched().membership_config.clone();
        if last.as_ref() != Some(&membership) {
            peers.retain(|id| membership.membership().get_node(&id).is_some());
            if membership.nodes().next().is_some() {
                let members = node_list(membership.nodes().map(|(id, member)| (id, &member.address)));
                let voters = membership.membership().get_joint_config();
                tracing::info!("the members are {members}; the voters are {voters:?}");
            }
            last = Some(membership);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
