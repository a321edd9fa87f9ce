//! The numbers of the rule for slow nodes, for each kind of backlog.

use std::time::Duration;

use super::CHECK_INTERVAL;

/// How slow a node may be before calls leave it behind.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// The slowest speed that keeps up, as a fraction of the rate at which callers add work. It is below the speed that G2
    /// names, because the callers' pace is an estimate.
    pub(super) min_pace_ratio: f64,
    /// A node that works off a full backlog in this time keeps up, however fast the callers are.
    pub(super) sufficient_drain_time: Duration,
    /// The budget covers the time in which callers add this many messages, because a node that keeps up may need as long for one.
    pub(super) messages_in_budget: usize,
    /// The least time for which blocked calls wait for a node that has kept up so far.
    pub(super) min_wait: Duration,
    /// Round trips that are added to `min_wait`.
    pub(super) min_wait_round_trips: u32,
}

impl Tolerance {
    /// For queued requests.
    pub(crate) const REQUESTS: Self =
        Self { sufficient_drain_time: Duration::from_millis(400), ..Self::FUNCTIONS };
    /// For the functions of `each`.
    pub(crate) const FUNCTIONS: Self = Self {
        min_pace_ratio: 0.48,
        messages_in_budget: 2,
        sufficient_drain_time: Duration::ZERO,
        min_wait: Duration::from_millis(100),
        min_wait_round_trips: 3,
    };
    /// For uploads. Their pace is harder to estimate, and their [patience](super::Patience) covers pauses.
    pub(crate) const UPLOADS: Self = Self { min_pace_ratio: 0.4, ..Self::SHORT_PAUSES };
    /// For all backlogs, with the setting `short_pauses`.
    pub(super) const SHORT_PAUSES: Self = Self {
        min_pace_ratio: 0.75,
        messages_in_budget: 1,
        sufficient_drain_time: Duration::ZERO,
        min_wait: CHECK_INTERVAL,
        min_wait_round_trips: 0,
    };

    /// Applies the setting `short_pauses`.
    pub(crate) fn or_short_pauses(self, short_pauses: bool) -> Self {
        if short_pauses { Self::SHORT_PAUSES } else { self }
    }
}

impl Default for Tolerance {
    fn default() -> Self {
        Self::REQUESTS
    }
}
