//! Upholds lease [promises](crate::network::Promises): a follower keeps its promise across a restart, and a
//! leader renews short promises between heartbeats.
//!
//! A follower that acknowledges a leader promises to neither vote nor campaign for one election timeout. The
//! leader holds a *lease* while a quorum's promises are in force. It times each promise from when it sent the
//! request, and caps it at its own timeout.
//!
//! A restarted node neither votes nor campaigns for two election timeouts, because the leader's lease may
//! depend on its last reply before the restart. It saves its timeout before replying to anything, and waits
//! for the saved timeout instead if that is longer. A leadership transfer does not wait, and neither does a
//! cluster's sole voter. No option skips this wait, because a leader that the node cannot reach may still
//! serve lease reads on the strength of its old timeout.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::node::Node;
use crate::storage::{LogStore, recovery_advice};

/// How often a node that is not ready logs that it is waiting out an old timeout. A shorter wait is not worth
/// a recovery.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the longest election timeout on which a leader may rely: the current one, or the one from before
/// the restart. This function also saves that timeout to disk, so call it before the node answers any append.
pub(super) async fn longest_promise(log: &LogStore, timeout: Duration, is_new: bool) -> io::Result<Duration> {
    let saved = log.election_timeout()?;
    let longest = saved.filter(|_| !is_new).map_or(timeout, |saved| saved.max(timeout));
    if saved != Some(longest) {
        log.save_election_timeout(longest).await?;
    }
    Ok(longest)
}

impl Node {
    /// Saves a lowered election timeout, but only once no leader's lease can still rely on the `old` one. If
    /// the node restarts again before then, it must still find the old timeout on disk.
    pub(super) async fn retire_old_timeout(self, log: LogStore, old: Duration) {
        let new = self.inner.options.election_timeout;
        tracing::info!(
            "the election timeout was lowered from {old:?} to {new:?}. A leader may still rely on the old \
             value, so this node will not take part in elections for {old:?}"
        );

        tokio::select! {
            biased;
            () = sleep_until(self.inner.votes_from) => {}
            () = self.explain_missing_leader(old) => {}
        }

        if let Err(error) = log.save_election_timeout(new).await {
            tracing::warn!(
                "cannot save the election timeout, so this node will wait {old:?} again after its next \
                 restart: {error}"
            );
        }
    }

    /// Periodically tells the operator how long the wait for the `old` timeout still prevents an election, and
    /// how to end it. Never returns.
    async fn explain_missing_leader(&self, old: Duration) {
        loop {
            sleep(REMINDER_INTERVAL).await;

            if !self.is_ready() {
                let left = self.inner.votes_from.saturating_duration_since(Instant::now());
                tracing::warn!(
                    "this node stays out of elections for another {left:.0?}, because its election timeout was \
                     {old:?}. A restart starts this wait over. If no leader can be elected and you cannot \
                     wait, {}",
                    recovery_advice(self.inner.program)
                );
            }
        }
    }

    /// Sends extra heartbeats while a follower's election timeout is too short for this node's heartbeat
    /// interval. Otherwise, the lease would lapse between any two heartbeats during a rolling restart that
    /// lowers both settings.
    pub(super) async fn renew_short_promises(self) {
        loop {
            self.inner.peers.promises.renewal_due().await;
            if self.inner.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }
}
