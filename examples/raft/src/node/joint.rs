//! Finishes a change of the voters whose request has ended halfway.
//!
//! A change takes two entries. The first is a *joint* configuration, which needs a majority of both the old and the new voters.
//! The request appends the second one, with only the new voters, unless it times out or the leader changes before that.

use std::collections::BTreeSet;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Precondition};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use crate::error::Error;
use crate::node::Node;
use crate::node::proposals::write_error;
use crate::types::StoredMembership;

/// Far more than the requests for changes that are ever in progress at once.
const PERMITS: u32 = 1 << 20;

/// Keeps the requests for changes apart from the leader's own steps: the second step of a change, and a learner's handover.
///
/// Only a request knows whether former voters are to leave, so the leader must not overtake it. And the engine would refuse a
/// request during the leader's step.
#[derive(Debug)]
pub(super) struct ChangePermits(Semaphore);

impl ChangePermits {
    pub(super) fn new() -> Self {
        Self(Semaphore::new(PERMITS as usize))
    }

    /// Waits until the leader's own step has ended. Requests do not exclude each other.
    pub(super) async fn for_request(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.0.acquire().await.ok()
    }

    /// Waits until no request is in progress, and holds new ones back.
    pub(super) async fn exclusive(&self) -> Option<SemaphorePermit<'_>> {
        self.0.acquire_many(PERMITS).await.ok()
    }
}

impl Node {
    /// Runs while this node leads.
    pub(super) async fn finish_changes(self) {
        let mut changes = self.inner.raft.server_metrics();
        loop {
            if let Err(error) = self.finish_change().await {
                tracing::debug!("the change of the voters is still unfinished: {error}");
                sleep(self.inner.options.election_timeout).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Takes the second step, if it is due and no request takes it.
    async fn finish_change(&self) -> Result<(), Error> {
        if self.committed_joint().is_none() {
            return Ok(());
        }
        let permit = self.inner.change_permits.exclusive().await;
        let Some(joint) = self.committed_joint() else { return Ok(()) };
        let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: *joint.log_id() }];
        // The engine ends a joint configuration with any change that keeps its new voters.
        let step = ChangeMembers::AddVoterIds(BTreeSet::new());
        let finishing = Box::pin(self.inner.raft.change_membership_if(step, true, unchanged));
        let finished = self.unless_hung(finishing).await?.map_err(write_error)?;
        self.wait_until_shown(finished.log_id).await;
        drop(permit);

        tracing::info!("finished a change of the voters that was interrupted");
        let voters = joint.membership().get_joint_config().last().cloned().unwrap_or_default();
        for id in joint.voter_ids().filter(|id| !voters.contains(id)) {
            tracing::warn!("node {id} is a learner now. If it was to leave, run `raft member remove {id}`");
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
