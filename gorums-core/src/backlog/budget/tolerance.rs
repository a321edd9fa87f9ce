//! The numbers of the rule for slow nodes, for each kind of backlog.

use std::time::Duration;

use super::MIN_CHECK_DELAY;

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
    /// The most of its budget that the node has left when it begins to block calls.
    pub(super) max_wait: Duration,
    /// The number of requests beyond which a long queue costs the node its budget as if it were full.
    pub(super) max_requests: usize,
    /// Whether a short backlog shows that the node is fast. If so, the work that it takes earns time, and the part of the
    /// budget that depends on the load is restored at once.
    pub(super) trusts_short_backlog: bool,
}

impl Tolerance {
    /// For queued requests.
    pub(crate) const REQUESTS: Self =
        Self { sufficient_drain_time: Duration::from_millis(400), ..Self::FUNCTIONS };
    /// For the functions of `each`.
    pub(crate) const FUNCTIONS: Self = Self {
        min_pace_ratio: 0.48,
        messages_in_budget: 2,
        min_wait: Duration::from_millis(100),
        min_wait_round_trips: 3,
        ..Self::SHORT_PAUSES
    };
    /// For uploads. Their pace is harder to estimate, and their [patience](super::Patience) covers pauses.
    pub(crate) const UPLOADS: Self = Self { min_pace_ratio: 0.4, ..Self::SHORT_PAUSES };
    /// For all backlogs, with the setting `short_pauses`.
    pub(super) const SHORT_PAUSES: Self = Self {
        min_pace_ratio: 0.75,
        messages_in_budget: 1,
        sufficient_drain_time: Duration::ZERO,
        min_wait: MIN_CHECK_DELAY,
        min_wait_round_trips: 0,
        max_wait: Duration::MAX,
        max_requests: usize::MAX,
        trusts_short_backlog: true,
    };

    /// The tolerance for a node that has just lagged. It makes it cheap to try a node that is always slow.
    pub(super) fn on_probation(self) -> Self {
        Self {
            min_wait: MIN_CHECK_DELAY,
            min_wait_round_trips: 0,
            max_wait: MIN_CHECK_DELAY,
            // Keeping and expiring a full queue of small requests would cost the callers about 5 % of their pace.
            max_requests: 16_384,
            // Even a slow node takes work at once until its buffers are full.
            trusts_short_backlog: false,
            ..self
        }
    }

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
