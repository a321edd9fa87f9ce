//! The parameters of the slow-node rule for each kind of backlog.

use std::time::Duration;

use super::MIN_CHECK_DELAY;

/// The thresholds that determine how slow a node may be before calls stop waiting for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// The lowest speed that counts as keeping up, as a fraction of the offered load. This is below the speed
    /// stated in G2, because the offered load is only an estimate.
    pub(super) min_pace_ratio: f64,
    /// A node that drains a full backlog within this time counts as keeping up, regardless of the offered
    /// load.
    pub(super) sufficient_drain_time: Duration,
    /// The budget covers the time that callers need to add this many messages, because a node that keeps up
    /// may take that long to process a single message.
    pub(super) messages_in_budget: usize,
    /// The minimum time that blocked calls wait for a node that has kept up so far.
    pub(super) min_wait: Duration,
    /// The number of round trips to add to `min_wait`.
    pub(super) min_wait_round_trips: u32,
    /// An upper bound on the node's remaining budget when it starts to block calls.
    pub(super) max_wait: Duration,
    /// A long queue that holds more than this many requests is treated as full when charging the node's
    /// budget.
    pub(super) max_requests: usize,
    /// Whether a short backlog counts as evidence that the node is fast. If so, work that the node consumes
    /// while the backlog is short refills its budget, and the load-dependent part of the budget is restored
    /// immediately.
    pub(super) trusts_short_backlog: bool,
}

impl Tolerance {
    /// The tolerance for queued requests.
    pub(crate) const REQUESTS: Self =
        Self { sufficient_drain_time: Duration::from_millis(400), ..Self::FUNCTIONS };
    /// The tolerance for `each` functions.
    pub(crate) const FUNCTIONS: Self = Self {
        min_pace_ratio: 0.48,
        messages_in_budget: 2,
        min_wait: Duration::from_millis(100),
        min_wait_round_trips: 3,
        ..Self::SHORT_PAUSES
    };
    /// The tolerance for uploads. Their offered load is harder to estimate, and their
    /// [patience](super::Patience) covers pauses.
    pub(crate) const UPLOADS: Self = Self { min_pace_ratio: 0.4, ..Self::SHORT_PAUSES };
    /// The tolerance for every kind of backlog when `short_pauses` is set.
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

    /// Returns the stricter tolerance for a node that lagged recently. With it, callers lose little time when
    /// they try a permanently slow node again.
    pub(super) fn on_probation(self) -> Self {
        Self {
            min_wait: MIN_CHECK_DELAY,
            min_wait_round_trips: 0,
            max_wait: MIN_CHECK_DELAY,
            // Limit the queue length, because storing and then expiring a full queue of small requests would
            // cost callers about 5% of their throughput.
            max_requests: 16_384,
            // Even a slow node accepts work immediately until its buffers are full.
            trusts_short_backlog: false,
            ..self
        }
    }

    /// Returns [`Self::SHORT_PAUSES`] if the `short_pauses` setting is on, and `self` otherwise.
    pub(crate) fn or_short_pauses(self, short_pauses: bool) -> Self {
        if short_pauses { Self::SHORT_PAUSES } else { self }
    }
}

impl Default for Tolerance {
    fn default() -> Self {
        Self::REQUESTS
    }
}
