//! The time for which running uploads wait for a node beyond its budget, such as for a sync of its disk.
//!
//! A node that is dropped from an upload loses all of it, so a long wait is worth it. But it must not repeat for a node that stays
//! slow or hung. So idle time restores no patience; only work that the node takes at the callers' pace does.
//!
//! Pure: no lock and no clock.

use std::time::Duration;

use tokio::time::Instant;

use super::{Load, WaitBudget, without_own_pause};

/// How long running uploads wait for a node that has kept up.
pub(crate) const UPLOAD_PATIENCE: Duration = Duration::from_secs(2);
/// A node that takes `limit / TRIAL_DIVISOR` at the callers' pace has kept up, but it has to be at least [`MIN_TRIAL_BYTES`].
const TRIAL_DIVISOR: usize = 4;
/// This is more than a node buffers of one upload, and less than it has to work off after it has blocked one.
const MIN_TRIAL_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// How long the node has blocked quorums since it last passed a trial.
    used: Duration,
    /// Set when the node is dropped from an upload, until it has kept up with one to its end.
    is_forfeited: bool,
    /// The bytes that the node has taken in the current *trial*, a test of whether it keeps the callers' pace.
    pub(crate) trial_bytes: usize,
    /// Only time in which the backlog is long counts for a trial. Otherwise, the node may have had nothing to take.
    trial_time: Duration,
    has_passed_last_trial: bool,
    last_update: Option<(Instant, Load)>,
}

impl Patience {
    pub(crate) fn time_left(&self) -> Duration {
        if self.is_forfeited { Duration::ZERO } else { UPLOAD_PATIENCE.saturating_sub(self.used) }
    }

    pub(crate) fn forfeit(&mut self) {
        *self = Self { is_forfeited: true, last_update: self.last_update, ..Self::default() };
    }

    /// Accounts for the time since the last update. Ends the trial if the node has taken enough, or too long.
    pub(crate) fn update(&mut self, load: Load, now: Instant, budget: &WaitBudget) {
        let (since, before) = self.last_update.replace((now, load)).unwrap_or((now, load));
        if before.has_blocked_calls {
            self.used += without_own_pause(now - since, self.time_left());
        }
        if before.is_backlog_long() {
            self.trial_time += now - since;
        }
        let goal = MIN_TRIAL_BYTES.max(load.backlog_limit / TRIAL_DIVISOR);
        let is_in_time = self.trial_time <= budget.time_allowed_for(goal);
        if !is_in_time || self.trial_bytes >= goal {
            (self.trial_bytes, self.trial_time, self.has_passed_last_trial) = (0, Duration::ZERO, is_in_time);
            if is_in_time {
                self.used = Duration::ZERO;
            }
        }
    }

    /// Records that the node has taken the last chunk of an upload.
    pub(crate) fn record_whole_upload(&mut self) {
        self.is_forfeited &= !self.has_passed_last_trial;
    }
}
