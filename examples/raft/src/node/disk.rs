//! Handles a disk that is hung, nearly full or missing its files. A leader with such a disk transfers
//! leadership to a voter with a healthier one.

use common::monitor::{Monitor, Reservation};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use crate::error::Error;
use crate::network::FILES_ARE_GONE;
use crate::node::Node;
use crate::proto::operation::Change;
use crate::proto::{AdminNodeClient, DiskRequest, DiskState, RosterNodeClient, StatusRequest};
use crate::types::StoredMembership;

/// The disk counts as hung if a write takes this many election timeouts.
pub(super) const TIMEOUTS_UNTIL_HUNG: u32 = 5;
/// Each value is stored twice: in the log and in the state.
const COPIES: usize = 2;

impl Node {
    /// Returns the monitor for this node's disk.
    pub fn disk(&self) -> &Monitor {
        &self.inner.monitor
    }

    /// Checks that this leader's commits would survive a restart. Writes to the store do this automatically,
    /// but [`propose`](Self::propose) leaves it to the application.
    ///
    /// # Errors
    ///
    /// Fails if the files are missing on this node, or on a follower that it needs for a majority.
    pub fn check_files(&self) -> Result<(), String> {
        self.check_files_with(self.free_at_followers())
    }

    fn check_files_with(&self, free_at_followers: Option<u64>) -> Result<(), String> {
        self.disk().check_present().map_err(|reason| format!("node {}: {reason}", self.id()))?;
        if free_at_followers == Some(FILES_ARE_GONE) {
            return Err(
                "a follower's files were deleted, and there is no majority without that follower. Run \
                 `status` to see which node is affected"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Reserves disk space for the value that `change` writes. A deletion needs none.
    pub(super) fn reserve_room(&self, change: &Change) -> Result<Reservation, Error> {
        let free_at_followers = self.free_at_followers();
        self.check_files_with(free_at_followers).map_err(Error::Invalid)?;

        let bytes = match change {
            Change::Put(put) => put.key.len() + put.value.len(),
            Change::CompareAndSwap(swap) => {
                swap.value.as_ref().map_or(0, |value| swap.key.len() + value.len())
            }
            Change::Delete(_) => 0,
        };

        let free = self.disk().free().into_iter().chain(free_at_followers).min();
        self.disk().admit_within(free, COPIES * bytes, false).map_err(|full| {
            Error::Invalid(format!("{full}. Run `status` to see which node is affected and why"))
        })
    }

    /// Returns the largest amount of free space, in bytes, that enough followers have to form a majority with
    /// this node.
    fn free_at_followers(&self) -> Option<u64> {
        let voters: Vec<_> = self.inner.raft.voter_ids().collect();
        let mut free: Vec<_> = voters.iter().filter_map(|id| self.inner.peers.free_bytes(*id)).collect();
        free.sort_unstable();
        free.into_iter().nth_back((voters.len() / 2).checked_sub(1)?)
    }

    /// Waits for a membership change, but gives up if the disk hangs. The engine may then never answer, and
    /// the caller needs its remaining time to try another node.
    pub(super) async fn unless_hung<T>(&self, change: impl Future<Output = T>) -> Result<T, Error> {
        self.disk().check_responsive().map_err(|_| self.hinted(Error::NotLeader { leader: None }))?;
        tokio::select! {
            biased;
            changed = change => Ok(changed),
            _ = self.disk().hung() => Err(Error::OutcomeUnknown),
        }
    }

    /// Transfers leadership to a healthier voter if the local disk is hung or low on space. Runs while this
    /// node is the leader.
    pub(super) async fn leave_bad_disk(self) {
        let timeout = self.inner.options.election_timeout;
        loop {
            sleep(timeout).await;
            let own = state_of(&self);
            if !own.is_hung && !own.is_low {
                continue;
            }

            let voters = self.inner.raft.voter_ids().filter_map(|id| self.inner.peers.known(id));
            let mut answers: FuturesUnordered<_> = voters
                .map(|voter| async move {
                    (voter.id().get(), voter.get_disk(DiskRequest {}).timeout(timeout).await)
                })
                .collect();

            while let Some((id, answer)) = answers.next().await {
                let is_better = answer.is_ok_and(|other| !other.is_hung && (own.is_hung || !other.is_low));
                if is_better && self.transfer(id).await.is_ok() {
                    tracing::warn!("transferring leadership to node {id}, which has a healthier disk");
                    break;
                }
            }
        }
    }

    /// Keeps the log short while disk space is low, so that deleting values frees space.
    pub(super) async fn save_space(self) {
        let raft = &self.inner.raft;
        loop {
            sleep(self.inner.options.election_timeout).await;
            let metrics = raft.metrics().borrow_watched().clone();
            if self.disk().is_low() && metrics.purged < metrics.last_applied {
                // Purge only what every member has applied. A member that misses purged entries needs a
                // snapshot, and therefore space for a second copy of its state.
                let Some(applied) = self.applied_by_peers(&metrics.membership_config).await else { continue };

                // These fail only if the engine has stopped.
                let _ = raft.trigger().purge_log(applied.min(metrics.snapshot.index().unwrap_or(0))).await;
                let _ = raft.trigger().snapshot().await;
            }
        }
    }

    /// Returns the last index that all other members have applied, or `None` if any of them does not answer.
    async fn applied_by_peers(&self, members: &StoredMembership) -> Option<u64> {
        let mut applied = u64::MAX;
        for (id, member) in members.nodes().filter(|(id, _)| **id != self.id()) {
            let status = self.inner.peers.node(*id, member)?.get_status(StatusRequest {});
            applied = applied.min(status.timeout(self.inner.options.election_timeout).await.ok()?.applied);
        }
        Some(applied)
    }
}

pub(super) fn state_of(node: &Node) -> DiskState {
    let disk = node.disk();
    DiskState { is_hung: disk.check().is_err(), is_low: disk.is_low(), number: node.inner.disk }
}
