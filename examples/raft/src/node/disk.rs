//! What a node does about a disk that hangs or is nearly full: as the leader, it hands over to a voter with a better one.

use common::monitor::{Monitor, Reservation};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use crate::error::Error;
use crate::node::Node;
use crate::proto::operation::Change;
use crate::proto::{DiskRequest, DiskState, RosterNodeClient};

/// The disk hangs if a write takes this many election timeouts.
pub(super) const TIMEOUTS_UNTIL_HUNG: u32 = 5;
/// A value is stored in the log and in the state.
const COPIES: usize = 2;

impl Node {
    /// The state of the node's disk.
    pub fn disk(&self) -> &Monitor {
        &self.inner.monitor
    }

    /// Reserves room for the value of a change. A deletion needs none.
    pub(super) fn reserve_room(&self, change: &Change) -> Result<Reservation, Error> {
        let bytes = match change {
            Change::Put(put) => put.key.len() + put.value.len(),
            Change::CompareAndSwap(swap) => {
                swap.value.as_ref().map_or(0, |value| swap.key.len() + value.len())
            }
            Change::Delete(_) => 0,
        };
        self.disk().admit(COPIES * bytes, false).map_err(|full| Error::Invalid(full.to_string()))
    }

    /// Waits for a change of the members unless the disk hangs. The engine may then never answer, and the caller needs its time
    /// for another node.
    pub(super) async fn unless_hung<T>(&self, change: impl Future<Output = T>) -> Result<T, Error> {
        self.disk().check().map_err(|_| self.hinted(Error::NotLeader { leader: None }))?;
        tokio::select! {
            biased;
            changed = change => Ok(changed),
            _ = self.disk().hung() => Err(Error::OutcomeUnknown),
        }
    }

    /// Runs while this node leads.
    pub(super) async fn leave_bad_disk(self) {
        let timeout = self.inner.options.election_timeout;
        loop {
            sleep(timeout).await;
            let own = state_of(self.disk());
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
                    tracing::warn!("handing leadership over to node {id}, whose disk is in better shape");
                    break;
                }
            }
        }
    }

    /// Keeps the log short while space is low, so that deleted values leave the disk.
    pub(super) async fn save_space(self) {
        let raft = &self.inner.raft;
        loop {
            sleep(self.inner.options.election_timeout).await;
            let metrics = raft.metrics().borrow_watched().clone();
            if self.disk().is_low() && metrics.purged < metrics.last_applied {
                // These fail only if the engine has stopped.
                let _ = raft.trigger().purge_log(metrics.snapshot.index().unwrap_or(0)).await;
                let _ = raft.trigger().snapshot().await;
            }
        }
    }
}

pub(super) fn state_of(disk: &Monitor) -> DiskState {
    DiskState { is_hung: disk.check().is_err(), is_low: disk.is_low() }
}
