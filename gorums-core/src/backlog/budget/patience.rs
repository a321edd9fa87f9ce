//! Patience: the extra time that running uploads wait for a node that has used up its budget, for example
//! while it syncs its disk.
//!
//! A node that is dropped from an upload loses the whole upload, so a long wait is worthwhile. However,
//! uploads must not wait repeatedly for a node that stays slow or hung. Idle time therefore does not restore
//! patience; the node has to keep up with the offered load to earn it back.
//!
//! This module is pure: it takes no locks and never reads the clock.

use std::time::Duration;

use tokio::time::Instant;

use super::{Load, WaitBudget, without_own_pause};

/// How long running uploads wait for a node that has kept up.
pub(crate) const UPLOAD_PATIENCE: Duration = Duration::from_secs(2);
/// A *trial* tests whether a node keeps up with the offered load. To pass, the node must consume
/// `limit / TRIAL_DIVISOR` bytes (but at least [`MIN_TRIAL_BYTES`]) within the time allowed for that much
/// work.
const TRIAL_DIVISOR: usize = 4;
/// The minimum number of bytes that a node must consume to pass a trial. This is more than a node buffers for
/// one upload, but less than the backlog it must drain after blocking an upload.
const MIN_TRIAL_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// The total time for which the node has blocked calls that already had their quorum. It is reset when
    /// the node passes a trial.
    used: Duration,
    /// Set when the node is dropped from an upload, and cleared once it keeps up with an upload to the end.
    is_forfeited: bool,
    /// The bytes that the node has consumed in the current *trial*, which tests whether it keeps up with the
    /// offered load.
    pub(crate) trial_bytes: usize,
    /// The duration of the current trial. Only time with a long backlog counts, because otherwise the node
    /// may have been idle.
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

    /// Accounts for the time since the last update. Ends the trial if the node has consumed enough bytes or
    /// has run out of time.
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
            self.trial_bytes = 0;
            self.trial_time = Duration::ZERO;
            self.has_passed_last_trial = is_in_time;
            if is_in_time {
                self.used = Duration::ZERO;
            }
        }
    }

    /// Records that the node has consumed the last chunk of an upload.
    pub(crate) fn record_whole_upload(&mut self) {
        self.is_forfeited &= !self.has_passed_last_trial;
    }
}
