//! Who belongs to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use common::addresses::warn_of_undialable;
use common::options::node_list;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::{ChangeMembers, Instant as _, LogIdOptionExt, RaftMetrics};
use tokio::time::{Instant, timeout};

use crate::error::Error;
use crate::network::Peers;
use crate::node::proposals::write_error;
use crate::node::{Leadership, Node};
use crate::proto::{LogId, Member};
use crate::storage::Raft;
use crate::types::{Id, Types};

impl Node {
    /// Makes the first cluster of these nodes, by their ids and addresses, if the node does not belong to one yet. Every
    /// node of it may be told so, with the same members. Call it before the node serves: until then, it follows any leader.
    ///
    /// A node with an empty storage may have lost its data. So it takes part only once enough of the others have confirmed that
    /// it is new, which happens in the background. If it is not, it [fails](Self::failed).
    ///
    /// # Errors
    ///
    /// The node itself is not a member, or has stopped.
    pub async fn initialize(&self, members: BTreeMap<Id, String>) -> Result<(), Error> {
        warn_of_undialable(members.iter().map(|(id, address)| (*id, address.as_str())));
        if let Some(listed) = members.get(&self.id()).filter(|_| self.inner.standing.takes_part()) {
            self.spawn(self.clone().correct_address(listed.clone()));
        }
        let members: BTreeMap<_, _> =
            members.into_iter().map(|(id, address)| (id, Member { address })).collect();
        let standing = &self.inner.standing;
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
        let added =
            self.unless_hung(Box::pin(self.inner.raft.add_learner(id, Member { address }, false))).await?;
        let added = added.map_err(|error| self.refused(error))?.log_id;
        // The engine has an idea of its own of who has caught up: whoever gets no snapshot any more. The node is a member by now,
        // whatever comes of the waiting.
        let caught_up = self.wait_for_peers(|peers| peers.has(id, added.index())).await;
        caught_up.map_err(|_| Error::OutcomeUnknown)?;
        Ok((&added).into())
    }

    /// Lets exactly these nodes vote; former voters become learners. Only on the leader.
    ///
    /// # Errors
    ///
    /// As [`add_learner`](Self::add_learner); and [`Error::Invalid`] if one of the new voters does not answer, or has not caught
    /// up: a quorum could depend on it.
    pub async fn set_voters(&self, voters: BTreeSet<Id>) -> Result<LogId, Error> {
        let known: BTreeSet<Id> = self.inner.raft.voter_ids().collect();
        for voter in voters.difference(&known) {
            self.check_ready(*voter).await?;
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters), true).await
    }

    /// Lets a learner vote, and takes another node out in the same change if there is one to be replaced. Only on the leader.
    ///
    /// # Errors
    ///
    /// As [`set_voters`](Self::set_voters).
    pub async fn promote(&self, id: Id, replaced: Option<Id>) -> Result<LogId, Error> {
        self.check_ready(id).await?;
        let mut changes = vec![ChangeMembers::AddVoterIds(BTreeSet::from([id]))];
        changes.extend(replaced.map(|replaced| self.removal(replaced)));
        self.change(ChangeMembers::Batch(changes), false).await
    }

    /// Takes a node out of the cluster, a voter or a learner. Only on the leader.
    ///
    /// # Errors
    ///
    /// As [`add_learner`](Self::add_learner).
    pub async fn remove(&self, id: Id) -> Result<LogId, Error> {
        self.change(self.removal(id), false).await
    }

    fn removal(&self, id: Id) -> ChangeMembers<Id, Member> {
        if self.inner.raft.voter_ids().any(|voter| voter == id) {
            ChangeMembers::RemoveVoters(BTreeSet::from([id]))
        } else {
            ChangeMembers::RemoveNodes(BTreeSet::from([id]))
        }
    }

    fn member(&self, id: Id) -> Option<Member> {
        let raft = self.inner.raft.metrics();
        raft.borrow_watched().membership_config.membership().get_node(&id).cloned()
    }

    /// Makes sure that the cluster may depend on a node from now on: that it answers, and has what this leader has by now.
    async fn check_ready(&self, id: Id) -> Result<(), Error> {
        self.leads().map_err(|error| self.hinted(error))?;
        if id == self.id() {
            return Ok(());
        }
        if self.member(id).is_none() {
            return Err(Error::Invalid(format!("node {id} is not a member: add it first")));
        }
        let patience = self.inner.options.election_timeout;
        let last = self.inner.raft.metrics().borrow_watched().last_log_index.unwrap_or(0);
        let ready = self.wait_for_peers(|peers| peers.has(id, last) && peers.answers(id, patience));
        timeout(2 * patience, ready).await.unwrap_or_else(|_| {
            // It may be this node that is cut off.
            if matches!(*self.inner.leadership.borrow(), Leadership::Unconfirmed { .. }) {
                return Err(Error::Unconfirmed);
            }
            let error = format!("node {id} does not answer, or is far behind");
            Err(Error::Invalid(error))
        })
    }

    /// Waits until the leader sees its peers so.
    async fn wait_for_peers(&self, holds: impl Fn(&PeersSeen<'_>) -> bool) -> Result<(), Error> {
        let mut metrics = self.inner.raft.metrics();
        loop {
            match PeersSeen::of(&metrics.borrow_watched()) {
                Some(peers) if holds(&peers) => return Ok(()),
                Some(_) => {}
                None => return Err(self.hinted(Error::NotLeader { leader: None })),
            }
            if metrics.changed().await.is_err() {
                return Err(Error::Stopped("the node has stopped".into()));
            }
        }
    }

    async fn change(&self, change: ChangeMembers<Id, Member>, retain: bool) -> Result<LogId, Error> {
        let before = self.membership_id();
        let changed = self.unless_hung(Box::pin(self.inner.raft.change_membership(change, retain))).await?;
        let changed = changed.map_err(|error| {
            // The engine takes two steps, and the first one may have taken effect.
            if self.membership_id() == before { self.refused(error) } else { Error::OutcomeUnknown }
        })?;
        // The next change is checked against the metrics, which follow a moment later. If the node stops or hangs
        // meanwhile, this change is committed all the same.
        let wait = self.inner.raft.wait(None);
        let shown = wait.metrics(|now| *now.membership_config.log_id() >= Some(changed.log_id), "members");
        drop(self.unless_hung(Box::pin(shown)).await);
        Ok((&changed.log_id).into())
    }

    fn membership_id(&self) -> Option<crate::types::LogId> {
        *self.inner.raft.metrics().borrow_watched().membership_config.log_id()
    }

    fn refused(&self, error: RaftError<Types, openraft::errors::ClientWriteError<Types>>) -> Error {
        self.hinted(write_error(error))
    }

    /// Hands leadership over to a voter. Only on the leader. That it was handed over is seen in the
    /// [leadership](Self::leadership).
    ///
    /// # Errors
    ///
    /// [`Error::NotLeader`]; and [`Error::Invalid`] if the other one does not vote, does not answer, or has not caught up: the
    /// leader would stop writing for it in vain.
    pub async fn transfer(&self, to: Id) -> Result<(), Error> {
        self.check_ready(to).await?;
        if to == self.id() {
            return Ok(());
        }
        if !self.inner.raft.voter_ids().any(|voter| voter == to) {
            return Err(Error::Invalid(format!("node {to} does not vote: promote it first")));
        }
        // The other one does not wait until this one cannot be confirmed any more.
        let until = Instant::now() + 2 * self.inner.options.election_timeout;
        *self.inner.handing_over.lock().unwrap_or_else(PoisonError::into_inner) = Some(until);
        self.inner.raft.trigger().transfer_leader(to).await.map_err(|fatal| Error::Stopped(fatal.to_string()))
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

/// What the leader knows of its peers.
struct PeersSeen<'m> {
    matched: &'m BTreeMap<Id, Option<crate::types::LogId>>,
    metrics: &'m RaftMetrics<Types>,
}

impl<'m> PeersSeen<'m> {
    /// `None` if this node does not lead.
    fn of(metrics: &'m RaftMetrics<Types>) -> Option<Self> {
        Some(Self { matched: metrics.replication.as_ref()?, metrics })
    }

    /// Whether a peer has the log up to an index.
    fn has(&self, id: Id, index: u64) -> bool {
        self.matched.get(&id).is_some_and(|last| last.index() >= Some(index))
    }

    /// Whether it has answered a heartbeat lately.
    fn answers(&self, id: Id, lately: Duration) -> bool {
        let acknowledged = self.metrics.heartbeat.as_ref().and_then(|known| *known.get(&id)?);
        acknowledged.is_some_and(|at| at.elapsed() < lately)
    }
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
