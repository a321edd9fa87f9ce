//! Determines whether an initial member with an empty directory has run before.
//!
//! The node first waits for the operator to [declare](crate::Storage::init) that it is new. It then enrols the
//! random number of its directory with the other initial members, which store it in their
//! [rosters](super::roster). Each of them therefore recognizes the node if it returns with a different number,
//! even after another declaration.
//!
//! The node participates once a majority has accepted it, and the others have had one election timeout to
//! object, for example to a different list of members. It keeps enrolling with those until it stops, or the members change.
//!
//! A node that is rejected records this in its directory. It is then known to belong to an existing cluster,
//! so a declaration cannot make it start another one.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::mem;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use common::init::CHECK_VOLUME;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use gorums::{Code, MetadataMap, MetadataValue, NodeError};
use openraft::LogIdOptionExt;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::network::Loss;
use crate::node::Node;
use crate::proto::{EnrolReply, EnrolRequest, Member, RosterNodeClient};
use crate::storage::{REPLACE, recovery_advice};
use crate::types::Id;

/// The metadata key that marks an enrolment from a node that has been declared new. Without it, the node only
/// asks whether its peers remember it.
pub(super) const DECLARED: &str = "raft-first-start";
/// The metadata key that marks an enrolment from a node that is already participating.
pub(super) const RUNNING: &str = "raft-running";

/// The code with which a node refuses an enrolment whose initial members have other ids than its own.
pub(super) const OTHER_IDS: Code = Code::InvalidArgument;

/// How long a node gives its peers to answer before it tells the operator what it is waiting for.
const PATIENCE: Duration = Duration::from_secs(1);

impl Node {
    /// Returns whether the operator has declared that this node is new.
    pub(super) fn is_declared(&self) -> bool {
        *self.inner.is_declared.borrow()
    }

    /// Starts the cluster of `members` once this node is known to be new, and stops the node if it is not.
    pub(super) async fn found_once_enrolled(self, members: BTreeMap<Id, Member>) {
        if let Err(loss) = self.try_founding(&members).await {
            self.inner.standing.fail_enrolling(loss);
        }
    }

    async fn try_founding(&self, members: &BTreeMap<Id, Member>) -> Result<(), Loss> {
        let mut is_declared = self.inner.is_declared.subscribe();
        tokio::select! {
            biased;
            () = async { drop(is_declared.wait_for(|is_declared| *is_declared).await) } => {}
            loss = self.explain_wait_for_init(members) => return Err(loss),
        }
        self.inner.setup.set_reason(None);

        let has_objection = AtomicBool::new(self.inner.was_rejected);
        let mut answers = self.ask_initial_members(members, &has_objection);
        self.wait_for_majority(members, &mut answers, &has_objection).await?;
        self.inner.setup.set_reason(None);

        // If this fails, the engine has stopped, and `failed` reports the reason.
        if self.found(members.clone()).await.is_ok() {
            self.inner.standing.finish_enrolling();
        }

        // After a change, another node may have the address of a member that never answered.
        let mut state = self.inner.server_state.clone();
        let changed = async move {
            drop(state.wait_for(|state| state.membership_config.log_id().index() > Some(0)).await);
        };
        let is_rejected =
            answers.take_until(changed).any(|(_, reply)| ready(check(reply) == Err(Loss::Proven)));
        if is_rejected.await { Err(Loss::TooLate) } else { Ok(()) }
    }

    /// Keeps the advice for a node without a declaration up to date. Returns only if a peer rejects the node.
    async fn explain_wait_for_init(&self, members: &BTreeMap<Id, Member>) -> Loss {
        let mut is_running = self.inner.was_rejected;

        loop {
            let next_round = Instant::now() + PATIENCE;
            let has_objection = AtomicBool::new(false);
            let answers = self.ask_initial_members(members, &has_objection);
            let mut answers = pin!(answers.take_until(sleep_until(next_round)));
            while let Some((_, reply)) = answers.next().await {
                if let Err(loss) = check(reply) {
                    return loss;
                }
                is_running |= reply.has_begun;
            }

            let program = self.inner.program;
            self.inner.setup.set_reason(Some(if is_running {
                format!(
                    "this node has no data, but a peer has reported a running cluster. Unless you are still \
                     setting that cluster up, the node has lost its data. {CHECK_VOLUME}. {REPLACE}. If the \
                     majority is lost, {}",
                    recovery_advice(program)
                )
            } else {
                self.inner.setup.init_advice(program)
            }));
            sleep_until(next_round).await;
        }
    }

    /// Waits until enough initial members have accepted this node. Fails if one of them rejects it.
    async fn wait_for_majority(
        &self,
        members: &BTreeMap<Id, Member>,
        answers: &mut (impl Stream<Item = (Id, EnrolReply)> + Unpin),
        has_objection: &AtomicBool,
    ) -> Result<(), Loss> {
        let mut silent: BTreeSet<_> = members.keys().copied().filter(|id| *id != self.id()).collect();
        let mut has_begun = false;
        let mut objections_until = None;

        loop {
            // After an objection, a majority could start a second cluster. The node must then hear from a
            // running cluster, or from all initial members.
            if 2 * silent.len() < members.len() && (has_begun || !has_objection.load(Relaxed)) {
                let until =
                    objections_until.get_or_insert(Instant::now() + self.inner.options.election_timeout);
                if *until <= Instant::now() {
                    return Ok(());
                }
            } else {
                objections_until = None;
            }

            let deadline = objections_until.unwrap_or_else(|| Instant::now() + PATIENCE);
            match timeout_at(deadline, answers.next()).await {
                Ok(Some((id, reply))) => {
                    check(reply)?;
                    silent.remove(&id);
                    has_begun |= reply.has_begun;
                }
                Err(_) if objections_until.is_none() => self.inner.setup.set_reason(Some(format!(
                    "this node has no data yet: waiting for nodes {silent:?} to confirm that it is new. Start \
                     them and follow their logs, or correct `--nodes`"
                ))),
                Err(_) => {}
                Ok(None) => return Ok(()),
            }
        }
    }

    /// Sends this node's enrolment to the other initial members, and yields their answers. Sets `has_objection` if
    /// one of them has other initial members.
    fn ask_initial_members(
        &self,
        members: &BTreeMap<Id, Member>,
        has_objection: &AtomicBool,
    ) -> impl Stream<Item = (Id, EnrolReply)> + Unpin {
        let request = EnrolRequest {
            node: self.id(),
            disk: self.inner.disk,
            founders: members.clone().into_iter().collect(),
        };

        let others = members.iter().filter(|(id, _)| **id != self.id());
        let answers =
            others.map(|(id, member)| self.ask_initial_member(*id, member, request.clone(), has_objection));
        answers.collect::<FuturesUnordered<_>>()
    }

    /// Sends the enrolment to one initial member, retrying until it answers.
    async fn ask_initial_member(
        &self,
        id: Id,
        member: &Member,
        request: EnrolRequest,
        has_objection: &AtomicBool,
    ) -> (Id, EnrolReply) {
        let options = &self.inner.options;
        let mut metadata = MetadataMap::new();
        if self.is_declared() {
            metadata.insert(DECLARED, MetadataValue::from_static("1"));
        }

        // A node without a declaration asks again and again, so it would repeat its warning.
        let mut may_warn = self.is_declared();
        loop {
            if self.inner.standing.takes_part() {
                metadata.insert(RUNNING, MetadataValue::from_static("1"));
            }

            // Use a separate connection for each peer, because a wrong node list may mix clusters.
            if let Ok(peer) = self.inner.peers.of_any_cluster([(&id, member)].into_iter()) {
                let call = peer.nodes()[0].enrol(request.clone()).metadata(metadata.clone());
                match call.wait_for_ready(true).timeout(options.election_timeout).await {
                    Ok(reply) => return (id, reply),
                    Err(error) if is_refusal(&error) => {
                        has_objection.fetch_or(error.code() == Some(OTHER_IDS), Relaxed);
                        if mem::take(&mut may_warn) {
                            tracing::warn!("node {id} rejected this node as an initial member: {error:#}");
                        }
                    }
                    Err(error) => tracing::debug!("node {id} has not enrolled this node: {error:#}"),
                }
            }
            sleep(if self.is_declared() { options.heartbeat_interval } else { PATIENCE }).await;
        }
    }
}

/// Fails if the peer considers this node to have lost its data.
fn check(reply: EnrolReply) -> Result<(), Loss> {
    match reply {
        EnrolReply { has_lost_data: false, .. } => Ok(()),
        EnrolReply { has_other_disk: false, .. } => Err(Loss::Suspected),
        EnrolReply { has_begun: false, .. } => Err(Loss::BeforeElection),
        _ => Err(Loss::Proven),
    }
}

/// Returns whether the peer replied with an error that only an operator can fix.
fn is_refusal(error: &NodeError) -> bool {
    matches!(
        error.code(),
        Some(OTHER_IDS | Code::FailedPrecondition | Code::PermissionDenied | Code::Unauthenticated)
    )
}
