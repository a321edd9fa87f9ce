//! The rule for a slow minority (G2): how long calls that have their quorum may wait for another node.
//!
//! Work that a node has yet to take is its *backlog*: queued requests, chunks of uploads, or functions of `each`. When the
//! backlog is at its limit, calls are *blocked* until there is room. The node pays for that time from a budget:
//!
//! - While its backlog is long, the node spends the time that passes.
//! - For work that it takes, it earns the time that this work would need at the slowest speed that its [`Tolerance`] allows.
//!
//! So a node that nearly keeps up never runs out. A node that does run out *lags*: calls go on without it until it has worked
//! off its backlog. The budget is already spent while the backlog grows, so a slow node is mostly found out before any call waits.
//!
//! After a lag, the node is [on probation](Tolerance::on_probation) for [`MIN_PROBATION`], and until its budget is full again.
//!
//! Pure: no lock and no clock.

mod pace;
mod patience;
mod tolerance;

use std::time::Duration;

use tokio::time::Instant;

use self::pace::Pace;
pub(crate) use self::patience::{Patience, UPLOAD_PATIENCE};
pub(crate) use self::tolerance::Tolerance;

/// How long calls may wait for a slow node, before allowances for distance and load. It covers bursts, and pauses of a
/// scheduler or garbage collector.
const BASE_BUDGET: Duration = Duration::from_millis(150);
/// Round trips that are added to the budget, because the windows of a distant node need that long to grow.
const BUDGET_ROUND_TRIPS: u32 = 6;
/// Nodes consume their backlog in batches. The budget tolerates the pause between two batches of size `limit /
/// BATCHES_PER_LIMIT`.
const BATCHES_PER_LIMIT: usize = 4;
/// A node is assumed to buffer up to `limit / NODE_BUFFER_DIVISOR` of work. It needs no savings beyond the time for that.
const NODE_BUFFER_DIVISOR: usize = 2;
/// A backlog counts as long above `limit / LONG_BACKLOG_DIVISOR`. Healthy nodes often have a shorter one.
const LONG_BACKLOG_DIVISOR: usize = 8;
/// While the backlog is short, the budget refills by `elapsed / REFILL_DIVISOR`. Refilling slowly limits how long
/// callers wait for a node that repeatedly lags and recovers.
const REFILL_DIVISOR: u32 = 8;
/// The shortest time for which a node stays marked as lagging, so that its state does not flap.
const MIN_LAG_DURATION: Duration = Duration::from_millis(500);
/// The shortest probation, which is the time in which an empty budget refills. A node cannot shorten it by taking work: when a
/// slow node discards expired requests, it takes many new ones at once.
const MIN_PROBATION: Duration = BASE_BUDGET.saturating_mul(REFILL_DIVISOR);
/// The budget is checked in multiples of this time, and when it runs out. It is also the least time that calls wait before a node lags.
pub(crate) const MIN_CHECK_DELAY: Duration = Duration::from_millis(20);

/// The current state of a backlog. Sizes are in any one unit, such as bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) backlog: usize,
    pub(crate) backlog_limit: usize,
    /// Whether a call that does not need this node is waiting for room in this backlog. A call that has just exceeded
    /// [`max_requests`](WaitBudget::max_requests) counts as such a call.
    pub(crate) has_blocked_calls: bool,
    /// Whether the node's [`Patience`] pays for the time beyond the budget, so that the node does not lag.
    pub(crate) is_paid_by_patience: bool,
}

impl Load {
    pub(crate) fn is_backlog_long(self) -> bool {
        self.has_blocked_calls || self.backlog > self.backlog_limit / LONG_BACKLOG_DIVISOR
    }
}

/// Why the budget is updated.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// A caller has added `work`, which it began at `started`.
    Added { work: usize, started: Instant },
    /// The node has consumed this amount of its backlog.
    Taken(usize),
    /// Time has passed, or work was removed that the node did not take.
    Other,
}

/// Tracks how much longer calls that have their quorum may wait for a slow node, before it is marked as lagging.
#[derive(Debug, Default)]
pub(crate) struct WaitBudget {
    tolerance: Tolerance,
    spent: Duration,
    /// Time that the node has earned while its budget was full, up to one more budget. It evens out the progress of a node that
    /// takes work into its buffers early, and less later. It is paid out only when the node takes work.
    savings: Duration,
    load: Load,
    updated_at: Option<Instant>,
    /// When the full backlog began to block calls. It is `None` if no call has been blocked since the backlog was last
    /// short.
    throttled_since: Option<Instant>,
    caller_pace: Pace,
    /// The size of the work that was added last.
    last_added_work: usize,
    round_trip: Duration,
    lag: Option<Lag>,
    /// The earliest end of the node's probation. It is set from the start of a lag until the probation has ended.
    probation_until: Option<Instant>,
}

#[derive(Debug)]
struct Lag {
    since: Instant,
    /// The work that the node must still consume to catch up. It starts as the size of the backlog when the lag began.
    work_to_catch_up: usize,
}

impl Lag {
    fn is_caught_up(&self, load: Load) -> bool {
        !load.is_backlog_long() || self.work_to_catch_up == 0
    }
}

impl WaitBudget {
    pub(crate) fn set_tolerance(&mut self, tolerance: Tolerance) {
        self.tolerance = tolerance;
    }

    /// Forgets how the node has done so far.
    pub(crate) fn reset(&mut self) {
        *self = Self { tolerance: self.tolerance, ..Self::default() };
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.lag.is_some()
    }

    /// The tolerance that applies now.
    fn tolerance(&self) -> Tolerance {
        if self.probation_until.is_some() { self.tolerance.on_probation() } else { self.tolerance }
    }

    /// The number of requests beyond which a long queue costs the node its budget as if it were full.
    pub(crate) fn max_requests(&self) -> usize {
        self.tolerance().max_requests
    }

    pub(crate) fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Records an event, and the load that results from it.
    pub(crate) fn update(&mut self, event: Event, load: Load, now: Instant) {
        let is_idle = !load.is_backlog_long() && !self.load.is_backlog_long() && self.spent.is_zero();
        if !is_idle || matches!(event, Event::Added { .. }) {
            self.apply_event(event, load, now);
        }
    }

    fn apply_event(&mut self, event: Event, load: Load, now: Instant) {
        let elapsed = self.updated_at.map_or(Duration::ZERO, |updated| now - updated);
        self.updated_at = self.updated_at.max(Some(now));
        if let Some(lag) = &mut self.lag {
            if let Event::Taken(work) = event {
                lag.work_to_catch_up = lag.work_to_catch_up.saturating_sub(work);
            }
            self.load = load;
            return;
        }
        self.spend_or_refill(elapsed);
        match event {
            Event::Added { work, started } => {
                if work > 0 {
                    self.last_added_work = work;
                }
                match self.throttled_since {
                    Some(since) if started >= since => {
                        self.caller_pace.record_throttled_call(work, started..now, load.backlog_limit);
                    }
                    _ if self.load.is_backlog_long() => {
                        self.caller_pace.record_call_with_idle_time(work, started..now, load.backlog_limit);
                    }
                    _ => self.caller_pace.record_call_without_idle_time(work, started..now),
                }
            }
            Event::Taken(0) | Event::Other => {}
            Event::Taken(_) if !self.tolerance().trusts_short_backlog && !self.load.is_backlog_long() => {}
            Event::Taken(work) => self.earn(work),
        }
        self.probation_until.take_if(|until| self.spent.is_zero() && now >= *until);
        self.set_load(load);
    }

    /// How long the slowest node that still keeps up needs for `work`.
    #[expect(clippy::cast_precision_loss, reason = "a pace is an estimate")]
    pub(crate) fn time_allowed_for(&self, work: usize) -> Duration {
        let share_of_backlog = (work as f64 / self.load.backlog_limit.max(1) as f64).min(1.0);
        let by_pace = self.caller_pace.time_to_produce(work).div_f64(self.tolerance.min_pace_ratio);
        by_pace.max(self.tolerance.sufficient_drain_time.mul_f64(share_of_backlog))
    }

    /// Credits the node with the time that `work` is worth, and with its savings.
    fn earn(&mut self, work: usize) {
        let earned = self.time_allowed_for(work) + self.savings;
        let buffered = self.caller_pace.time_to_produce(self.load.backlog_limit / NODE_BUFFER_DIVISOR);
        self.savings = earned.saturating_sub(self.spent).min(buffered).min(self.total_budget());
        self.spent = self.spent.saturating_sub(earned);
    }

    fn set_load(&mut self, load: Load) {
        self.load = load;
        if load.has_blocked_calls {
            if self.throttled_since.is_none() {
                self.spent = self.spent.max(self.total_budget().saturating_sub(self.tolerance().max_wait));
            }
            self.throttled_since = self.throttled_since.or(self.updated_at);
        } else if !load.is_backlog_long() {
            self.throttled_since = None;
        }
    }

    /// Spends `elapsed` from the budget if the backlog was long, and refills the budget otherwise.
    fn spend_or_refill(&mut self, elapsed: Duration) {
        self.spent = if self.load.is_paid_by_patience {
            (self.spent + without_own_pause(elapsed, self.time_left())).min(self.total_budget())
        } else if self.load.has_blocked_calls {
            self.spent + without_own_pause(elapsed, self.time_left())
        } else if self.throttled_since.is_some() {
            self.spent + elapsed
        } else if self.load.is_backlog_long() {
            (self.spent + elapsed).min(self.total_budget().saturating_sub(self.min_wait()))
        } else {
            let limit = if self.tolerance().trusts_short_backlog {
                self.load_independent_budget()
            } else {
                self.total_budget()
            };
            // A larger budget is full again in the same time.
            let share = (elapsed / REFILL_DIVISOR).div_duration_f64(self.load_independent_budget()).min(1.0);
            self.spent.min(limit.saturating_sub(self.min_wait())).saturating_sub(limit.mul_f64(share))
        };
    }

    /// The part of the budget that is kept until calls are blocked.
    fn min_wait(&self) -> Duration {
        self.tolerance().min_wait + self.tolerance().min_wait_round_trips * self.round_trip
    }

    fn time_left(&self) -> Duration {
        self.total_budget().saturating_sub(self.spent)
    }

    /// The total time for which calls may wait for the node, including the part that is already spent.
    fn total_budget(&self) -> Duration {
        let batch = (self.load.backlog_limit / BATCHES_PER_LIMIT)
            .max(self.tolerance.messages_in_budget * self.last_added_work);
        self.load_independent_budget() + self.caller_pace.time_to_produce(batch)
    }

    /// The part of the budget that does not depend on the load.
    fn load_independent_budget(&self) -> Duration {
        BASE_BUDGET + BUDGET_ROUND_TRIPS * self.round_trip
    }

    /// When a lag may begin or end, if nothing but time passes after the update at `now`.
    pub(crate) fn next_check(&self, now: Instant) -> Option<Instant> {
        match &self.lag {
            Some(lag) => lag.is_caught_up(self.load).then_some(lag.since + MIN_LAG_DURATION),
            None if !self.load.has_blocked_calls => None,
            None if self.time_left().is_zero() => (!self.load.is_paid_by_patience).then_some(now),
            None => Some(now + check_delay(self.time_left())),
        }
    }

    /// Makes the node lag if calls are blocked and the budget is used up.
    pub(crate) fn try_begin_lag(&mut self, now: Instant) {
        if self.lag.is_none() && self.next_check(now) == Some(now) {
            self.lag = Some(Lag { since: now, work_to_catch_up: self.load.backlog });
            (self.probation_until, self.savings) = (Some(now), Duration::ZERO);
        }
    }

    /// Ends the lag if the node has worked off its backlog. Returns whether the lag has just ended.
    ///
    /// The budget stays spent, so a node that is still too slow lags again as soon as a call is blocked.
    pub(crate) fn try_end_lag(&mut self, now: Instant) -> bool {
        let is_short = !self.load.is_backlog_long();
        let ends = self.lag.take_if(|lag| now >= lag.since + MIN_LAG_DURATION && lag.is_caught_up(self.load));
        if let Some(lag) = &ends {
            // If the backlog has been short since the last update, that time refills the budget.
            let ended = if is_short { lag.since + MIN_LAG_DURATION } else { now };
            (self.updated_at, self.throttled_since) = (self.updated_at.max(Some(ended)), None);
            self.probation_until = self.updated_at.map(|ended| ended + MIN_PROBATION);
            self.caller_pace.ignore_time_since_last_call();
        }
        ends.is_some()
    }
}

/// When to check a budget of which `time_left` is being spent: after half of it, so that a pause of this process can be
/// [noticed](without_own_pause) before it has used up the rest. Never later than the budget runs out.
pub(crate) fn check_delay(time_left: Duration) -> Duration {
    let steps = (time_left / 2).as_millis() / MIN_CHECK_DELAY.as_millis();
    (MIN_CHECK_DELAY * u32::try_from(steps).unwrap_or(u32::MAX).max(1)).min(time_left)
}

/// The part of the time since the last update for which a node has blocked calls. If that update is later than its check was
/// due, this process was paused, which is not the node's fault.
fn without_own_pause(elapsed: Duration, time_left: Duration) -> Duration {
    elapsed.min(check_delay(time_left) + MIN_CHECK_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LIMIT: usize = 10_000;

    /// One caller that needs a millisecond for each 100 units of work, and a node.
    struct Model {
        budget: WaitBudget,
        now: Instant,
        backlog: usize,
    }

    impl Model {
        fn new() -> Self {
            Self::with(Tolerance::SHORT_PAUSES)
        }

        fn with(tolerance: Tolerance) -> Self {
            Self {
                budget: WaitBudget { tolerance, ..WaitBudget::default() },
                now: Instant::now(),
                backlog: 0,
            }
        }

        fn update(&mut self, event: Event) {
            let (backlog, has_blocked_calls) = (self.backlog, self.backlog > LIMIT);
            let load = Load { backlog, backlog_limit: LIMIT, has_blocked_calls, is_paid_by_patience: false };
            self.budget.update(event, load, self.now);
        }

        /// Runs for `millis`, in each of which the node takes `taken`. Returns how many calls were made, and how many it missed.
        fn run(&mut self, millis: usize, taken: usize) -> (usize, usize) {
            let (mut calls, mut missed) = (0, 0);
            for _ in 0..millis {
                let started = self.now;
                self.now += MS;
                if self.budget.is_lagging() {
                    (calls, missed) = (calls + 1, missed + 1);
                } else if self.backlog <= LIMIT {
                    (calls, self.backlog) = (calls + 1, self.backlog + 100);
                    self.update(Event::Added { work: 100, started });
                }
                let taken = taken.min(self.backlog);
                self.backlog -= taken;
                self.update(Event::Taken(taken));
                self.budget.try_begin_lag(self.now);
                self.budget.try_end_lag(self.now);
            }
            (calls, missed)
        }
    }

    #[test]
    fn by_default_a_node_is_kept_at_half_the_pace_or_if_it_drains_its_queue_quickly() {
        for (tolerance, kept_from) in [(Tolerance::FUNCTIONS, 50), (Tolerance::REQUESTS, 25)] {
            for taken in 0..=110 {
                let (calls, missed) = Model::with(tolerance).run(10_000, taken);
                assert!(taken < kept_from || missed == 0, "{taken}: {missed} missed");
                assert!(3 * taken > 2 * kept_from || calls >= 8_000, "{taken}: {calls} calls");
            }
        }
    }

    #[test]
    fn with_short_pauses_a_node_is_kept_above_three_quarters_of_the_pace_and_costs_little_below() {
        for taken in 0..=110 {
            let (calls, missed) = Model::new().run(10_000, taken);
            assert!(taken < 78 || missed == 0, "{taken}: {missed} missed");
            assert!(calls >= if taken < 50 { 9_000 } else { 7_000 }, "{taken}: {calls} calls");
        }
    }

    #[test]
    fn a_node_that_has_set_the_pace_lags_when_it_slows_down_and_is_kept_when_it_recovers() {
        let mut model = Model::new();
        assert_eq!(model.run(5_000, 90).1, 0);
        assert!(model.run(5_000, 30).0 > 4_500);
        model.run(1_000, 90);
        assert_eq!(model.run(5_000, 90).1, 0);
    }

    #[test]
    fn filling_its_buffers_after_a_lag_earns_a_node_no_new_budget() {
        let mut model = Model::new();
        assert!(model.run(1_000, 0).1 > 0);
        // The node works off its backlog, and takes all work for 300 ms. Then it hangs, with a backlog that is full at once.
        model.run(1, 2 * LIMIT);
        assert_eq!(model.run(300, 100), (300, 0));
        model.backlog = LIMIT;
        let (calls, _) = model.run(200, 0);
        assert!(calls >= 179, "{calls}");
    }

    #[test]
    fn taking_one_large_batch_does_not_end_a_probation() {
        for (healthy_millis, waited) in [(0, 0..=25), (1_300, 100..=200)] {
            let mut model = Model::with(Tolerance::REQUESTS);
            assert!(model.run(1_000, 0).1 > 0);
            // The node discards its backlog, and then another one that is nearly full.
            model.run(1, 2 * LIMIT);
            assert_eq!(model.run(90, 0), (90, 0));
            model.run(1, 2 * LIMIT);
            model.run(healthy_millis, 100);
            let (calls, _) = model.run(1_000, 0);
            assert!(waited.contains(&(1_000 - calls)), "{healthy_millis}: {calls}");
        }
    }

    #[test]
    fn a_hung_node_lags_as_soon_as_its_budget_is_spent() {
        for round_trip in 0..20 {
            let mut model = Model::new();
            model.budget.set_round_trip(round_trip * MS);
            model.backlog = LIMIT + 1;
            model.update(Event::Other);
            let blocked_at = model.now;
            while let Some(due) = model.budget.next_check(model.now).filter(|_| !model.budget.is_lagging()) {
                model.now = due;
                model.update(Event::Other);
                model.budget.try_begin_lag(due);
            }
            assert_eq!(model.now - blocked_at, (150 + 6 * round_trip) * MS);
        }
    }

    /// The patience of uploads is checked with the same delays.
    #[test]
    fn checks_end_exactly_when_the_time_is_up() {
        for total in [1, 19, 21, 150, 1_999] {
            let mut waited = Duration::ZERO;
            while let Some(left) = (total * MS).checked_sub(waited).filter(|left| !left.is_zero()) {
                waited += check_delay(left);
            }
            assert_eq!(waited, total * MS);
        }
    }

    #[test]
    fn a_pause_of_this_process_is_not_charged_to_the_node() {
        let mut model = Model::new();
        model.run(5_000, 90);
        model.backlog = LIMIT + 1;
        model.update(Event::Other);
        model.now += 10_000 * MS;
        assert_eq!(model.run(1_000, 90).1, 0);
    }
}
