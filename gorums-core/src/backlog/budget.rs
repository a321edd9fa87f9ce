//! The slow-minority rule (G2), which limits how long calls that already have their quorum wait for another
//! node.
//!
//! A node's *backlog* is the work that it has not consumed yet: queued requests, upload chunks, or `each`
//! functions. When the backlog is full, calls are *blocked* until there is room. That time is charged to the
//! node's budget:
//!
//! - While the backlog is long, elapsed time is deducted from the budget.
//! - When the node consumes work, it earns the time that the work would take at the lowest speed that its
//!   [`Tolerance`] allows.
//!
//! As a result, a node that nearly keeps up never exhausts its budget. A node that does exhaust it *lags*:
//! calls continue without the node until it has drained its backlog. Because spending starts while the
//! backlog is still growing, a slow node is usually detected before any call has to wait.
//!
//! After a lag, the node stays [on probation](Tolerance::on_probation) for at least [`MIN_PROBATION`], and
//! until its budget is full again.
//!
//! This module is pure: it takes no locks and never reads the clock.
//!
//! # Limits of the rule
//!
//! Once callers are waiting for a slow node, they run exactly as fast as that node, so the offered load has
//! to be measured before they start waiting. If the load rises afterwards, it may be underestimated, and
//! calls may keep waiting for a node that is now too slow.
//!
//! A call made by a handler waits for at most half of the handler's remaining time, so that the handler can
//! still reply.

mod offered_load;
mod patience;
mod tolerance;

use std::time::Duration;

use tokio::time::Instant;

use self::offered_load::OfferedLoad;
pub(crate) use self::patience::{Patience, UPLOAD_PATIENCE};
pub(crate) use self::tolerance::Tolerance;

/// The base time that calls may wait for a slow node, to which allowances for round-trip time and load are
/// added. It is long enough to absorb bursts, and scheduler or garbage collector pauses.
const BASE_BUDGET: Duration = Duration::from_millis(150);
/// The number of round trips to add to the budget. A distant node's flow-control windows need that long to
/// grow.
const BUDGET_ROUND_TRIPS: u32 = 6;
/// Nodes consume their backlog in batches. The budget tolerates the pause between two batches of size
/// `limit / BATCHES_PER_LIMIT`.
const BATCHES_PER_LIMIT: usize = 4;
/// A node is assumed to buffer up to `limit / NODE_BUFFER_DIVISOR` of work. `WaitBudget::savings` is capped
/// at the time that callers need to produce that much work.
const NODE_BUFFER_DIVISOR: usize = 2;
/// A backlog counts as long if it exceeds `limit / LONG_BACKLOG_DIVISOR`. Smaller backlogs are common even on
/// healthy nodes.
const LONG_BACKLOG_DIVISOR: usize = 8;
/// While the backlog is short, the budget refills by `elapsed / REFILL_DIVISOR`. Refilling slowly limits how
/// long callers wait for a node that repeatedly lags and recovers.
const REFILL_DIVISOR: u32 = 8;
/// The shortest time for which a node stays marked as lagging, so that its state does not flap.
const MIN_LAG_DURATION: Duration = Duration::from_millis(500);
/// The minimum time that a node stays on probation after a lag, which equals the time an empty budget takes
/// to refill. Consuming work does not shorten this time, because even a slow node accepts a burst of new
/// requests when it discards expired ones.
const MIN_PROBATION: Duration = BASE_BUDGET.saturating_mul(REFILL_DIVISOR);
/// The budget is checked at multiples of this interval, and when it runs out. This is also the minimum time
/// that calls wait before a node is marked as lagging.
pub(crate) const MIN_CHECK_DELAY: Duration = Duration::from_millis(20);

/// The current state of a backlog. Both sizes use the same unit, such as bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) backlog: usize,
    pub(crate) backlog_limit: usize,
    /// Whether a call that does not need this node is waiting for room in this backlog. Also set for a call
    /// that pushes the queue beyond [`max_requests`](WaitBudget::max_requests), although that call does not
    /// wait.
    pub(crate) has_blocked_calls: bool,
    /// Whether waiting beyond the budget is charged to the node's [`Patience`] instead of marking the node as
    /// lagging.
    pub(crate) is_paid_by_patience: bool,
}

impl Load {
    pub(crate) fn is_backlog_long(self) -> bool {
        self.has_blocked_calls || self.backlog > self.backlog_limit / LONG_BACKLOG_DIVISOR
    }
}

/// The reason for a budget update.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    /// A call that began at `started` added `work` to the backlog.
    Added { work: usize, started: Instant },
    /// The node consumed this much of its backlog.
    Taken(usize),
    /// Time has passed, or work was removed before the node consumed it.
    Other,
}

/// Tracks how much longer calls that already have their quorum may wait for a slow node before it is marked
/// as lagging.
#[derive(Debug, Default)]
pub(crate) struct WaitBudget {
    tolerance: Tolerance,
    spent: Duration,
    /// Surplus time that was credited to the node while its budget was already full, capped at the size of
    /// the budget. The surplus offsets the slowdown of a node that fills its buffers quickly and then
    /// consumes work more slowly. It is added back to the budget only when the node consumes work.
    savings: Duration,
    load: Load,
    updated_at: Option<Instant>,
    /// When the full backlog began to block calls. It is `None` if no call has been blocked since the backlog
    /// was last short.
    throttled_since: Option<Instant>,
    caller_pace: OfferedLoad,
    /// The size of the most recently added work.
    last_added_work: usize,
    round_trip: Duration,
    lag: Option<Lag>,
    /// The earliest time at which the node's probation can end. This is `Some` from the start of a lag until
    /// the probation ends.
    probation_until: Option<Instant>,
}

#[derive(Debug)]
struct Lag {
    since: Instant,
    /// The work that the node must still consume to catch up. It starts as the size of the backlog when the
    /// lag began.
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

    /// Clears the node's history, keeping only the tolerance.
    pub(crate) fn reset(&mut self) {
        *self = Self { tolerance: self.tolerance, ..Self::default() };
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.lag.is_some()
    }

    /// Returns the current tolerance, which is stricter during probation.
    fn tolerance(&self) -> Tolerance {
        if self.probation_until.is_some() { self.tolerance.on_probation() } else { self.tolerance }
    }

    /// Returns the request count above which a long queue is treated as full when charging the budget.
    pub(crate) fn max_requests(&self) -> usize {
        self.tolerance().max_requests
    }

    pub(crate) fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Records an event and the resulting load.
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

    /// Returns the time that a node may take to consume `work` and still count as keeping up.
    #[expect(clippy::cast_precision_loss, reason = "a pace is an estimate")]
    pub(crate) fn time_allowed_for(&self, work: usize) -> Duration {
        let share_of_backlog = (work as f64 / self.load.backlog_limit.max(1) as f64).min(1.0);
        let by_pace = self.caller_pace.time_to_produce(work).div_f64(self.tolerance.min_pace_ratio);
        by_pace.max(self.tolerance.sufficient_drain_time.mul_f64(share_of_backlog))
    }

    /// Refills the budget by the time allowed for `work`, plus any `savings`.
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
            // Scale the refill so that a larger budget takes the same time to fill up.
            let share = (elapsed / REFILL_DIVISOR).div_duration_f64(self.load_independent_budget()).min(1.0);
            self.spent.min(limit.saturating_sub(self.min_wait())).saturating_sub(limit.mul_f64(share))
        };
    }

    /// Returns the part of the budget that can be spent only once calls are blocked.
    fn min_wait(&self) -> Duration {
        self.tolerance().min_wait + self.tolerance().min_wait_round_trips * self.round_trip
    }

    fn time_left(&self) -> Duration {
        self.total_budget().saturating_sub(self.spent)
    }

    /// Returns the total time that calls may wait for the node, including the time already spent.
    fn total_budget(&self) -> Duration {
        let batch = (self.load.backlog_limit / BATCHES_PER_LIMIT)
            .max(self.tolerance.messages_in_budget * self.last_added_work);
        self.load_independent_budget() + self.caller_pace.time_to_produce(batch)
    }

    /// Returns the part of the budget that does not depend on the load.
    fn load_independent_budget(&self) -> Duration {
        BASE_BUDGET + BUDGET_ROUND_TRIPS * self.round_trip
    }

    /// Returns the next time at which a lag could begin or end, assuming no further events after the update
    /// at `now`.
    pub(crate) fn next_check(&self, now: Instant) -> Option<Instant> {
        match &self.lag {
            Some(lag) => lag.is_caught_up(self.load).then_some(lag.since + MIN_LAG_DURATION),
            None if !self.load.has_blocked_calls => None,
            None if self.time_left().is_zero() => (!self.load.is_paid_by_patience).then_some(now),
            None => Some(now + check_delay(self.time_left())),
        }
    }

    /// Marks the node as lagging if calls are blocked and the budget is exhausted.
    pub(crate) fn try_begin_lag(&mut self, now: Instant) {
        if self.lag.is_none() && self.next_check(now) == Some(now) {
            self.lag = Some(Lag { since: now, work_to_catch_up: self.load.backlog });
            self.probation_until = Some(now);
            self.savings = Duration::ZERO;
        }
    }

    /// Ends the lag if the node has drained its backlog. Returns whether the lag ended.
    ///
    /// The budget stays spent, so a node that is still too slow lags again as soon as a call is blocked.
    pub(crate) fn try_end_lag(&mut self, now: Instant) -> bool {
        let is_short = !self.load.is_backlog_long();
        let ended_lag =
            self.lag.take_if(|lag| now >= lag.since + MIN_LAG_DURATION && lag.is_caught_up(self.load));

        if let Some(lag) = &ended_lag {
            // If the backlog is short, treat the lag as having ended as early as possible, so that the time
            // since then refills the budget.
            let ended = if is_short { lag.since + MIN_LAG_DURATION } else { now };
            self.updated_at = self.updated_at.max(Some(ended));
            self.throttled_since = None;
            self.probation_until = self.updated_at.map(|ended| ended + MIN_PROBATION);
            self.caller_pace.ignore_time_since_last_call();
        }
        ended_lag.is_some()
    }
}

/// Returns the delay until the next check of a budget that has `time_left` remaining. The delay is about half
/// of that time, so that a pause of this process can be [detected](without_own_pause) before it exhausts the
/// budget. It never exceeds `time_left`.
pub(crate) fn check_delay(time_left: Duration) -> Duration {
    let steps = (time_left / 2).as_millis() / MIN_CHECK_DELAY.as_millis();
    (MIN_CHECK_DELAY * u32::try_from(steps).unwrap_or(u32::MAX).max(1)).min(time_left)
}

/// Returns how much of `elapsed` to charge to a node that was blocking calls. If the scheduled check is
/// overdue, this process must have been paused, which is not the node's fault.
fn without_own_pause(elapsed: Duration, time_left: Duration) -> Duration {
    elapsed.min(check_delay(time_left) + MIN_CHECK_DELAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LIMIT: usize = 10_000;

    /// Simulates a node and a single caller that produces 100 units of work per millisecond.
    struct Model {
        budget: WaitBudget,
        now: Instant,
        backlog: usize,
    }

    /// How many calls were made during a run, and how many of them the node missed.
    #[derive(Debug, PartialEq)]
    struct Counts {
        calls: usize,
        missed: usize,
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
            let load = Load {
                backlog: self.backlog,
                backlog_limit: LIMIT,
                has_blocked_calls: self.backlog > LIMIT,
                is_paid_by_patience: false,
            };
            self.budget.update(event, load, self.now);
        }

        /// Runs for `millis` milliseconds, with the node consuming up to `taken` units of work per
        /// millisecond.
        fn run(&mut self, millis: usize, taken: usize) -> Counts {
            let mut calls = 0;
            let mut missed = 0;
            for _ in 0..millis {
                let started = self.now;
                self.now += MS;

                if self.budget.is_lagging() {
                    calls += 1;
                    missed += 1;
                } else if self.backlog <= LIMIT {
                    calls += 1;
                    self.backlog += 100;
                    self.update(Event::Added { work: 100, started });
                }

                let taken = taken.min(self.backlog);
                self.backlog -= taken;
                self.update(Event::Taken(taken));

                self.budget.try_begin_lag(self.now);
                self.budget.try_end_lag(self.now);
            }

            Counts { calls, missed }
        }
    }

    #[test]
    fn by_default_node_misses_nothing_if_it_runs_at_half_speed_or_drains_quickly() {
        for (tolerance, kept_from) in [(Tolerance::FUNCTIONS, 50), (Tolerance::REQUESTS, 25)] {
            for taken in 0..=110 {
                let Counts { calls, missed } = Model::with(tolerance).run(10_000, taken);
                assert!(taken < kept_from || missed == 0, "{taken}: {missed} missed");
                assert!(3 * taken > 2 * kept_from || calls >= 8_000, "{taken}: {calls} calls");
            }
        }
    }

    #[test]
    fn short_pauses_waits_for_slightly_slow_node_and_bounds_throughput_loss() {
        for taken in 0..=110 {
            let Counts { calls, missed } = Model::new().run(10_000, taken);
            assert!(taken < 78 || missed == 0, "{taken}: {missed} missed");

            let min_calls = if taken < 50 { 9_000 } else { 7_000 };
            assert!(calls >= min_calls, "{taken}: {calls} calls");
        }
    }

    #[test]
    fn bottleneck_node_lags_when_it_slows_down_and_rejoins_when_it_recovers() {
        let mut model = Model::new();
        assert_eq!(model.run(5_000, 90).missed, 0);

        // The node slows down, and the caller continues without it.
        assert!(model.run(5_000, 30).calls > 4_500);

        // The node recovers.
        model.run(1_000, 90);
        assert_eq!(model.run(5_000, 90).missed, 0);
    }

    #[test]
    fn briefly_accepting_work_after_lag_does_not_restore_wait_budget() {
        let mut model = Model::new();
        assert!(model.run(1_000, 0).missed > 0);

        // The node drains its backlog and accepts all work for 300 ms.
        model.run(1, 2 * LIMIT);
        assert_eq!(model.run(300, 100), Counts { calls: 300, missed: 0 });

        // Then the node hangs, and its backlog fills up immediately.
        model.backlog = LIMIT;
        let calls = model.run(200, 0).calls;
        assert!(calls >= 179, "{calls}");
    }

    #[test]
    fn consuming_one_large_batch_does_not_end_probation() {
        for (healthy_millis, waited) in [(0, 0..=25), (1_300, 100..=200)] {
            let mut model = Model::with(Tolerance::REQUESTS);
            assert!(model.run(1_000, 0).missed > 0);

            // The node discards its backlog, lets it nearly fill up, and discards it again.
            model.run(1, 2 * LIMIT);
            assert_eq!(model.run(90, 0), Counts { calls: 90, missed: 0 });
            model.run(1, 2 * LIMIT);

            // The node keeps up for `healthy_millis`, and then hangs.
            model.run(healthy_millis, 100);
            let calls = model.run(1_000, 0).calls;
            assert!(waited.contains(&(1_000 - calls)), "{healthy_millis}: {calls}");
        }
    }

    #[test]
    fn hung_node_lags_as_soon_as_budget_is_spent() {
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

    /// The timer for an upload's patience also uses `check_delay`, so this test covers it too.
    #[test]
    fn check_delays_add_up_to_exactly_the_time_left() {
        for total in [1, 19, 21, 150, 1_999] {
            let mut waited = Duration::ZERO;
            while let Some(left) = (total * MS).checked_sub(waited).filter(|left| !left.is_zero()) {
                waited += check_delay(left);
            }
            assert_eq!(waited, total * MS);
        }
    }

    #[test]
    fn local_process_pause_is_not_charged_to_node() {
        let mut model = Model::new();
        model.run(5_000, 90);
        model.backlog = LIMIT + 1;
        model.update(Event::Other);

        model.now += 10_000 * MS;
        assert_eq!(model.run(1_000, 90).missed, 0);
    }
}
