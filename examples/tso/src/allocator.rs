//! Grants timestamps from memory, within the window that is reserved in the log.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::error::Error;
use crate::proto::LeaderHint;
use crate::timestamp::{LOGICAL_BITS, Timestamp, first_of};

/// Whether a node is serving timestamps, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node is not the leader, or has not completed its fence yet.
    Idle {
        /// The leader, if another node is known to be leading.
        leader: Option<LeaderHint>,
    },
    /// The node is granting timestamps.
    Serving {
        /// The term in which the node is the leader.
        epoch: u64,
    },
    /// The node will not serve again until it is restarted.
    Poisoned {
        /// The reason why the node stopped serving.
        reason: String,
    },
}

/// A range of consecutive timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The first timestamp.
    pub first: Timestamp,
    /// The number of timestamps.
    pub count: u32,
    /// The term of the leader that granted them.
    pub epoch: u64,
}

/// Grants strictly increasing timestamps from the window that is reserved in the log.
#[derive(Debug)]
pub struct Allocator {
    window: Mutex<Option<Window>>,
    phase: watch::Sender<Phase>,
    max_ahead: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    epoch: u64,
    /// A lower bound for the next timestamp.
    next: u64,
    /// The first timestamp beyond the reserved window.
    end: u64,
    /// Whether timestamps advance with the clock. This is false only for an injected defect.
    follows_clock: bool,
}

impl Allocator {
    /// Creates an idle allocator, which refuses to grant timestamps more than `max_ahead` ahead of the clock.
    pub fn new(max_ahead: Duration) -> Self {
        let phase = watch::Sender::new(Phase::Idle { leader: None });
        Self { window: Mutex::default(), phase, max_ahead }
    }

    /// Returns a receiver for the current phase and its changes.
    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Grants `count` consecutive timestamps, given the current time `now_ms`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotServing`] or [`Error::Poisoned`] if the allocator is not serving,
    /// [`Error::Exhausted`] if too few timestamps are left in the window, and [`Error::ClockBehind`] if they
    /// are too far ahead of the clock.
    pub fn grant(&self, count: u32, now_ms: u64) -> Result<Grant, Error> {
        self.grant_within(count, now_ms, self.max_ahead)
    }

    /// Like [`grant`](Self::grant), but with a different limit on how far timestamps may be ahead of the
    /// clock.
    pub(crate) fn grant_within(&self, count: u32, now_ms: u64, max_ahead: Duration) -> Result<Grant, Error> {
        let mut window = self.window();
        let Some(window) = &mut *window else { return Err(self.refusal()) };

        // Timestamps never decrease, even if the clock goes backwards.
        let first = match first_of(now_ms) {
            Some(now) if window.follows_clock => now.max(window.next),
            _ => window.next,
        };
        let next = first.checked_add(u64::from(count)).filter(|next| *next <= window.end);
        let next = next.ok_or(Error::Exhausted)?;

        let ahead = Duration::from_millis((first >> LOGICAL_BITS).saturating_sub(now_ms));
        if ahead > max_ahead {
            return Err(Error::ClockBehind { ahead });
        }

        window.next = next;
        Ok(Grant { first: Timestamp::from_raw(first), count, epoch: window.epoch })
    }

    /// Returns a lower bound for the next timestamp and the exclusive end of the window, or `None` if the
    /// allocator is not serving.
    pub fn bounds(&self) -> Option<(Timestamp, Timestamp)> {
        self.window().map(|Window { next, end, .. }| (Timestamp::from_raw(next), Timestamp::from_raw(end)))
    }

    /// Starts serving the milliseconds from `floor` to `mark`, inclusive.
    pub(crate) fn serve(&self, epoch: u64, floor: u64, mark: u64) {
        self.begin(epoch, floor, mark, true);
    }

    /// Starts serving with an injected defect: `floor` is rounded down to a multiple of 15 minutes, so this
    /// node grants timestamps that earlier leaders have already granted.
    pub(crate) fn serve_below(&self, epoch: u64, floor: u64, mark: u64) {
        const QUARTER_HOUR_MS: u64 = 900_000;
        self.begin(epoch, floor - floor % QUARTER_HOUR_MS, mark, false);
    }

    fn begin(&self, epoch: u64, floor: u64, mark: u64, follows_clock: bool) {
        let Some((next, end)) = first_of(floor).zip(first_of(mark.saturating_add(1))) else { return };
        if matches!(*self.phase.borrow(), Phase::Poisoned { .. }) {
            return;
        }

        *self.window() = Some(Window { epoch, next, end, follows_clock });
        self.phase.send_replace(Phase::Serving { epoch });
    }

    /// Extends the window to `mark`, if the window belongs to `epoch`.
    pub(crate) fn extend(&self, epoch: u64, mark: u64) {
        if let (Some(window), Some(end)) = (&mut *self.window(), first_of(mark.saturating_add(1)))
            && window.epoch == epoch
        {
            window.end = window.end.max(end);
        }
    }

    /// Stops serving until the next fence.
    pub(crate) fn idle(&self, leader: Option<LeaderHint>) {
        *self.window() = None;
        self.phase.send_if_modified(|phase| {
            let idle = Phase::Idle { leader };
            let changed = !matches!(phase, Phase::Poisoned { .. }) && *phase != idle;
            if changed {
                *phase = idle;
            }
            changed
        });
    }

    /// Stops serving permanently, and notifies all subscribers.
    pub(crate) fn poison(&self, reason: &str) {
        *self.window() = None;
        self.phase.send_replace(Phase::Poisoned { reason: reason.to_owned() });
    }

    /// Returns the error for a call that arrives while there is no window.
    fn refusal(&self) -> Error {
        match &*self.phase.borrow() {
            Phase::Idle { leader } => Error::NotServing { leader: leader.clone() },
            Phase::Serving { .. } => Error::NotServing { leader: None },
            Phase::Poisoned { reason } => Error::Poisoned(reason.clone()),
        }
    }

    fn window(&self) -> MutexGuard<'_, Option<Window>> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn grants_only_within_reserved_window() {
        let allocator = Allocator::new(MINUTE);
        assert!(matches!(allocator.grant(1, 1_000), Err(Error::NotServing { leader: None })));

        allocator.serve(3, 1_000, 1_000);
        let all = 1 << LOGICAL_BITS;
        assert_eq!(allocator.grant(all - 1, 1_000).unwrap().first.raw(), 1_000 << LOGICAL_BITS);
        assert!(matches!(allocator.grant(2, 1_000), Err(Error::Exhausted)));
        assert_eq!(allocator.grant(1, 1_000).unwrap().first.logical(), all - 1);
        assert!(matches!(allocator.grant(1, 1_001), Err(Error::Exhausted)));

        allocator.extend(2, 2_000);
        assert!(
            matches!(allocator.grant(1, 1_001), Err(Error::Exhausted)),
            "another term's extension is ignored"
        );
        allocator.extend(3, 2_000);
        assert_eq!(allocator.grant(1, 1_500).unwrap().first.raw(), 1_500 << LOGICAL_BITS);
    }

    #[test]
    fn rejects_timestamps_too_far_ahead_of_clock() {
        let allocator = Allocator::new(MINUTE);
        allocator.serve(1, 100_000, 200_000);

        assert!(allocator.grant(1, 40_000).is_ok());

        let error = allocator.grant(1, 39_999).unwrap_err();
        assert!(matches!(error, Error::ClockBehind { ahead } if ahead == Duration::from_millis(60_001)));

        assert!(allocator.grant(1, 150_000).is_ok(), "grants resume once the clock has caught up");
    }

    #[test]
    fn poisoning_is_permanent() {
        let allocator = Allocator::new(MINUTE);
        allocator.poison("broken");
        allocator.idle(None);
        allocator.serve(9, 1, 2);

        assert!(matches!(allocator.grant(1, 1), Err(Error::Poisoned(reason)) if reason == "broken"));
    }

    proptest! {
        /// Timestamps increase and stay within the reserved window, despite clock jumps and leader changes.
        #[test]
        fn timestamps_only_grow(steps in prop::collection::vec((0_u8..5, 0_u64..5_000, 1_u32..2_000), 1..200)) {
            let allocator = Allocator::new(Duration::from_secs(1 << 30));
            let mut mark = 10_000;
            let mut epoch = 1;
            let mut last = 0;
            allocator.serve(epoch, 10_000, mark);

            for (step, ms, count) in steps {
                match step {
                    // The leader extends its window.
                    0 => {
                        mark += ms;
                        allocator.extend(epoch, mark);
                    }
                    // A new leader takes over.
                    1 => {
                        epoch += 1;
                        allocator.idle(None);
                        prop_assert!(allocator.grant(count, ms).is_err());
                        let floor = mark + 1;
                        mark = floor + ms / 4;
                        allocator.serve(epoch, floor, mark);
                    }
                    _ => if let Ok(grant) = allocator.grant(count, 8_000 + ms) {
                        prop_assert!(grant.first.raw() > last);
                        last = grant.first.raw() + u64::from(count) - 1;
                        prop_assert!(last >> LOGICAL_BITS <= mark);
                        prop_assert_eq!(grant.epoch, epoch);
                    }
                }
            }
        }
    }
}
