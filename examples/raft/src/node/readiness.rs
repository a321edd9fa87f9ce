//! Tracks whether a node is participating in its cluster.
//!
//! After startup, the `/ready` page also waits until the node has caught up once, so that a rolling restart
//! does not leave writes waiting for a node that is far behind. A follower has caught up when it applies,
//! within one election timeout, everything that a heartbeat has reported as committed. If it falls behind
//! again later, it stays ready. `Node::is_ready` and the `raft_ready` metric do not wait for a node to catch
//! up.

use std::sync::atomic::Ordering;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{sleep, timeout};

use crate::node::{Leadership, Node};
use crate::storage::recovery_advice;

/// A follower stays ready for this many election timeouts after an append. This is the longest that a
/// follower waits for its leader before it campaigns.
const TIMEOUTS_UNTIL_UNREADY: u32 = 2;
/// A node counts as cut off once it has been unready for this many election timeouts, which is longer than an
/// election takes.
const TIMEOUTS_UNTIL_CUT_OFF: u32 = 5;

const NO_MEMBER: &str = "this node is not a member";

impl Node {
    /// Returns whether the node is participating in the cluster. It must be a member, and must either be the
    /// confirmed leader or have accepted an append from that leader within two election timeouts.
    pub fn is_ready(&self) -> bool {
        self.check_readiness().is_ok()
    }

    /// Checks that the node [is ready](Self::is_ready), and returns the reason if it is not.
    pub(crate) fn check_readiness(&self) -> Result<(), &'static str> {
        if self.inner.raft.metrics().borrow_watched().membership_config.get_node(&self.id()).is_none() {
            return Err(NO_MEMBER);
        }

        let window = self.inner.options.election_timeout * TIMEOUTS_UNTIL_UNREADY;
        match &*self.inner.leadership.borrow() {
            Leadership::Leading { .. } => Ok(()),
            Leadership::Unconfirmed { .. } => Err("no quorum confirms that this node leads"),
            Leadership::Following { leader: None, .. } => Err("no leader is known"),
            Leadership::Following { .. } if self.inner.contact.is_within(window) => Ok(()),
            Leadership::Following { .. } => Err("this node gets no entries from a leader with a quorum"),
        }
    }

    /// Checks that the node has caught up with the cluster at least once since startup.
    pub(crate) fn check_caught_up(&self) -> Result<(), &'static str> {
        if self.inner.has_caught_up.load(Ordering::Relaxed) || self.inner.leadership.borrow().is_leading() {
            return Ok(());
        }
        Err("this node is still catching up with the leader")
    }

    /// Sets `has_caught_up` once the node first catches up or becomes the leader.
    pub(super) async fn track_catch_up(self) {
        let mut leadership = self.leadership();
        tokio::select! {
            biased;
            () = async { drop(leadership.wait_for(Leadership::is_leading).await) } => {}
            () = self.catch_up() => {}
        }
        self.inner.has_caught_up.store(true, Ordering::Relaxed);
    }

    /// Waits until the node has caught up, meaning that it reaches the commit index from a heartbeat within
    /// one election timeout of receiving it.
    ///
    /// A fixed target would not work under load: a follower may never reach the latest commit index, and the
    /// first index that it learns may be far out of date by the time it is applied.
    async fn catch_up(&self) {
        loop {
            let target = self.inner.contact.next_commit().await;
            if timeout(self.inner.options.election_timeout, self.wait_applied(target)).await == Ok(true) {
                return;
            }
        }
    }

    /// Waits until the node has been unready for so long that its state may be far behind.
    pub(super) async fn cut_off(&self) {
        let mut changes = self.inner.is_cut_off.subscribe();
        // Check `is_ready` too, because `is_cut_off` stays set for up to an election timeout after the node
        // is ready again.
        while !*changes.borrow_and_update() || self.is_ready() {
            // This cannot fail, because the node owns the sender.
            let _ = changes.changed().await;
        }
    }

    /// Checks once per election timeout whether the node is cut off.
    pub(super) async fn track_readiness(self) {
        let mut failures = 0_u32;
        loop {
            sleep(self.inner.options.election_timeout).await;
            let readiness = self.check_readiness();
            failures = if readiness.is_ok() { 0 } else { failures.saturating_add(1) };

            let is_cut_off = failures > TIMEOUTS_UNTIL_CUT_OFF;
            match (self.inner.is_cut_off.send_replace(is_cut_off), readiness) {
                // A node that is being set up has already logged what it is waiting for.
                (false, Err(NO_MEMBER)) if self.inner.setup.check().is_err() => {}
                (false, Err(NO_MEMBER)) if is_cut_off => tracing::warn!("not ready: {NO_MEMBER}"),
                (false, Err(reason)) if is_cut_off => tracing::warn!(
                    "not ready: {reason}. If the majority has moved or is permanently lost, {}",
                    recovery_advice(self.inner.program)
                ),
                (true, Ok(())) => tracing::info!("this node is ready"),
                _ => {}
            }
        }
    }
}
