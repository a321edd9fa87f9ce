//! The time for which running uploads wait for a node beyond its budget, such as for a sync of its disk.
//!
//! A node that is dropped from an upload loses all of it, so a long wait is worth it. But it must not repeat for a node that stays
//! slow or hung. So idle time restores no patience; only work that the node takes at the callers' pace does.
//!
//! Pure: no lock and no clock.

use std::time::Duration;

/// How long running uploads wait for a node that has kept up.
pub(crate) const UPLOAD_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// How long the node has blocked quorums since it last passed a trial.
    used: Duration,
    /// Set when the node is dropped from an upload, until it has kept up with one to its end.
    is_forfeited: bool,
    trial: Trial,
    has_passed_last_trial: bool,
}

/// A test of whether the node takes a given amount of work within a given time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trial {
    pub(crate) work: usize,
    /// Only time in which the backlog is long counts. Otherwise, the node may have had nothing to take.
    pub(crate) time: Duration,
}

impl Patience {
    pub(crate) fn is_left(&self) -> bool {
        !self.is_forfeited && self.used < UPLOAD_PATIENCE
    }

    pub(crate) fn spend(&mut self, blocked: Duration) {
        self.used += blocked;
    }

    pub(crate) fn forfeit(&mut self) {
        *self = Self { is_forfeited: true, ..Self::default() };
    }

    /// Adds `progress` to the current trial, which ends when it reaches the work or exceeds the time of `goal`.
    pub(crate) fn record_progress(&mut self, progress: Trial, goal: Trial) {
        self.trial = Trial { work: self.trial.work + progress.work, time: self.trial.time + progress.time };
        if self.trial.time > goal.time {
            (self.trial, self.has_passed_last_trial) = (Trial::default(), false);
        } else if self.trial.work >= goal.work {
            (self.trial, self.has_passed_last_trial, self.used) = (Trial::default(), true, Duration::ZERO);
        }
    }

    /// Records that the node has taken the last chunk of an upload.
    pub(crate) fn record_whole_upload(&mut self) {
        self.is_forfeited &= !self.has_passed_last_trial;
    }
}
