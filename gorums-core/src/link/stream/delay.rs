//! Decides whether a batch waits for more messages before it is written. This module is pure logic.
//!
//! A write costs as much as about twenty short requests. When many calls are in flight, replies are about to
//! wake callers that will queue more requests, so the writing task yields to let them run first. Each yield
//! is called a *round*. The task never sleeps: on an idle runtime, all the rounds together take microseconds.
//!
//! Replies wait in the same way for handlers that are about to finish, but only as long as each round adds a
//! reply, so they never wait for a slow handler. If a round takes [too long](crate::link::outbox::overdue),
//! the handlers cut it short. Replies also wait only on streams that write them in quick succession. On other
//! streams, an extra write is cheap, and the running handlers may be idle.

use std::time::Duration;

use tokio::time::Instant;

use crate::link::outbox::overdue::MAX_DELAY;

/// Batches are written immediately if no more than this many calls are in flight.
const FEW_CALLS: usize = 8;
/// A batch of this many bytes is large enough to write without waiting for more.
const FULL_BATCH_BYTES: usize = 64 << 10;
const MAX_ROUNDS: u8 = 5;
/// Replies are delayed only after this many consecutive reply writes. A short burst of calls stays below this
/// threshold.
const MIN_STREAK: u8 = 8;
/// A gap of this length or more between two reply writes ends the streak, even if a slow yield on a busy
/// runtime caused the gap.
const MAX_PAUSE_IN_STREAK: Duration = Duration::from_millis(10);

/// A summary of the messages waiting to be written.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) bytes: usize,
    pub(super) requests: usize,
    pub(super) has_replies: bool,
    /// Whether the replies have already waited too long.
    pub(super) is_overdue: bool,
}

/// How the writing task yields while a batch waits for more messages. Each yield is called a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// Lets the runnable tasks run.
    Tasks,
    /// Lets the runnable tasks run, and also lets the runtime poll its sockets.
    Sockets,
}

/// An estimate of how many more messages may soon join a batch.
#[derive(Clone, Copy, Default)]
pub(super) struct Outlook {
    /// The number of in-flight calls, whose callers may soon make more.
    pub(super) calls: usize,
    /// The number of the peer's requests that are still unanswered while handlers are running.
    pub(super) replies: usize,
}

#[derive(Default)]
pub(super) struct Delay {
    /// The state of the next batch's wait, if it has started.
    wait: Option<Wait>,
    /// The number of reply batches that have started in quick succession.
    streak: u8,
    /// When the last reply batch started.
    last_replies_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Wait {
    since: Instant,
    rounds: u8,
    /// The size of the batch, in bytes, before the writing task last yielded.
    bytes: usize,
}

impl Delay {
    /// Returns what the batch should wait for next, or `None` if it should be written now.
    pub(super) fn next(
        &mut self,
        load: Load,
        outlook: Outlook,
        now: impl FnOnce() -> Instant,
    ) -> Option<Round> {
        let Some(Wait { since, rounds, bytes }) = self.wait.take() else {
            let is_busy = outlook.calls.max(outlook.replies) > FEW_CALLS;
            return if is_busy { self.begin(load, outlook, now()) } else { None };
        };

        let (round, may_grow) = if load.has_replies {
            (Round::Tasks, self.streak > MIN_STREAK && outlook.replies > 0 && load.bytes > bytes)
        } else {
            (Round::Sockets, rounds < MAX_ROUNDS && 4 * load.requests < 3 * outlook.calls)
        };
        let should_wait =
            may_grow && load.bytes < FULL_BATCH_BYTES && !load.is_overdue && now() < since + MAX_DELAY;

        self.wait =
            should_wait.then_some(Wait { since, rounds: rounds.saturating_add(1), bytes: load.bytes });
        should_wait.then_some(round)
    }

    /// Decides whether a new batch on a busy stream should wait for more messages. Returns the first round to
    /// wait for, or `None` to write the batch now.
    fn begin(&mut self, load: Load, outlook: Outlook, now: Instant) -> Option<Round> {
        let should_wait = if outlook.replies > 0 {
            let is_quick = self.last_replies_at.replace(now).is_some_and(|at| now < at + MAX_PAUSE_IN_STREAK);
            self.streak = if is_quick { self.streak.saturating_add(1) } else { 1 };
            self.streak > MIN_STREAK || outlook.calls > FEW_CALLS
        } else {
            true
        };

        let round = (should_wait && !load.is_overdue).then_some(Round::Tasks);
        self.wait = round.map(|_| Wait { since: now, rounds: 1, bytes: load.bytes });
        round
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_delay_is_bounded_and_ends_when_batch_cannot_grow() {
        let busy = Load { bytes: 100, requests: 2, ..Load::default() };
        let mut delay = Delay::default();

        // Each case lists the load, the in-flight calls, the microseconds per round, and the expected number
        // of rounds.
        for (load, calls, micros, rounds) in [
            (busy, 64, 0, 5),
            (busy, 64, 300, 2),
            (busy, 64, 500, 1),
            (busy, 8, 0, 0),
            (Load { requests: 48, ..busy }, 64, 0, 1),
            (Load { bytes: 64 << 10, ..busy }, 64, 0, 1),
            (Load { has_replies: true, ..busy }, 64, 0, 1),
            (Load { has_replies: true, is_overdue: true, ..busy }, 64, 0, 0),
        ] {
            let start = Instant::now();
            let waits = |round: &u64| {
                let now = || start + Duration::from_micros(round * micros);
                delay.next(load, Outlook { calls, replies: 0 }, now).is_some()
            };
            assert_eq!((0..100).take_while(waits).count(), rounds);
        }
    }

    #[test]
    fn replies_are_delayed_only_while_batch_keeps_growing() {
        // Each case lists the pending replies, the bytes and microseconds added per round, and the expected
        // number of rounds.
        for (replies, bytes, micros, rounds) in
            [(64, 30, 10, 50), (64, 0, 10, 1), (64, 32 << 10, 10, 2), (20, 30, 10, 20), (8, 30, 10, 0)]
        {
            let start = Instant::now();
            let mut delay = Delay { wait: None, streak: MIN_STREAK, last_replies_at: Some(start) };
            let waits = |&round: &usize| {
                let load = Load { bytes: 30 + round * bytes, has_replies: true, ..Load::default() };
                let outlook = Outlook { calls: 0, replies: replies - round };
                delay.next(load, outlook, || start + Duration::from_micros(round as u64 * micros)).is_some()
            };
            assert_eq!((0..100).take_while(waits).count(), rounds);
        }
    }

    #[test]
    fn replies_are_delayed_only_after_a_streak_of_writes() {
        let mut delay = Delay::default();
        let mut now = Instant::now();
        let load = Load { bytes: 30, has_replies: true, ..Load::default() };
        let outlook = Outlook { calls: 0, replies: 64 };

        for _ in 0..2 {
            for _ in 0..MIN_STREAK {
                now += MAX_PAUSE_IN_STREAK / 2;
                assert_eq!(delay.next(load, outlook, || now), None);
            }
            assert_eq!(delay.next(load, outlook, || now), Some(Round::Tasks));
            assert_eq!(delay.next(load, outlook, || now), None);
            now += MAX_PAUSE_IN_STREAK;
        }
    }
}
