//! Finishes a voter change whose request was interrupted halfway.
//!
//! A change of several voters takes two entries. The first is a *joint* configuration, which needs a majority
//! of both the old and the new voters. The request appends the second one, with only the new voters, unless
//! it times out or the leader changes before that.

use std::collections::BTreeSet;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Precondition};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use crate::error::Error;
use crate::node::Node;
use crate::node::proposals::write_error;
use crate::types::StoredMembership;

/// Far more permits than there will ever be concurrent membership requests.
const PERMITS: u32 = 1 << 20;

/// Keeps membership requests from overlapping with the steps that the leader takes by itself: finishing a
/// change, and handing over after becoming a learner.
///
/// Only the request knows whether former voters should leave the cluster, so the leader must not finish the
/// change first. The engine would also reject a request that arrived during the leader's step.
#[derive(Debug)]
pub(super) struct ChangePermits(Semaphore);

impl ChangePermits {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(PERMITS as usize))
    }

    /// Waits until the leader is neither finishing a change nor handing over on its own initiative, and
    /// returns a permit for a membership request. Several requests can hold permits at the same time.
    pub(super) async fn for_request(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.0.acquire().await.ok()
    }

    /// Waits until no request is in progress, and blocks new ones.
    pub(super) async fn exclusive(&self) -> Option<SemaphorePermit<'_>> {
        self.0.acquire_many(PERMITS).await.ok()
    }
}

impl Node {
    /// Finishes interrupted voter changes. Runs while this node is the leader.
    pub(super) async fn finish_changes(self) {
        let mut changes = self.inner.server_state.clone();
        loop {
            if let Err(error) = self.finish_change().await {
                tracing::debug!("cannot finish the voter change yet: {error}");
                sleep(self.inner.options.election_timeout).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Leaves a committed joint configuration, unless a request in progress does so first.
    async fn finish_change(&self) -> Result<(), Error> {
        if self.committed_joint().is_none() {
            return Ok(());
        }

        // Check again after acquiring the permit, because a request may have finished the change meanwhile.
        let permit = self.inner.change_permits.exclusive().await;
        let Some(joint) = self.committed_joint() else { return Ok(()) };
        let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: *joint.log_id() }];

        // Any change that keeps the new voters makes the engine leave the joint configuration, so use an
        // empty one.
        let step = ChangeMembers::AddVoterIds(BTreeSet::new());
        let retain = true;
        let finishing = Box::pin(self.inner.raft.change_membership_if(step, retain, unchanged));
        let finished = self.unless_hung(finishing).await?.map_err(write_error)?;
        self.wait_for_membership_metrics(finished.log_id).await;
        drop(permit);

        tracing::info!("finished an interrupted voter change");
        let voters = joint.membership().get_joint_config().last().cloned().unwrap_or_default();
        for id in joint.voter_ids().filter(|id| !voters.contains(id)) {
            tracing::warn!(
                "node {id} is now a learner. If you meant to remove it, run `raft member remove {id}`"
            );
        }
        Ok(())
    }

    fn committed_joint(&self) -> Option<StoredMembership> {
        let metrics = self.inner.raft.server_metrics().borrow_watched().clone();
        let latest = metrics.membership_config;
        let is_joint = latest.membership().get_joint_config().len() > 1;
        (is_joint && latest.log_id() == metrics.committed_membership_config.log_id())
            .then(|| StoredMembership::clone(&latest))
    }
}
