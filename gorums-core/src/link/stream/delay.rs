//! Whether a batch waits for more messages before it is written. Pure.
//!
//! A write costs as much as some twenty short requests. With many calls in flight, replies are about to wake callers, who then
//! queue more. So the task that writes lets them run first. It never sleeps for that: on an idle runtime, all rounds together
//! take microseconds.
//!
//! Replies wait in the same way for handlers that are about to finish, but only while each round adds a reply. So they do not wait
//! for a slow handler. Handlers end a round that takes [too long](crate::link::outbox::overdue). And replies wait only on a stream that writes them
//! in quick succession: on any other, a write more costs little, and the running handlers may be idle.

use std::time::Duration;

use tokio::time::Instant;

use crate::link::outbox::overdue::MAX_DELAY;

/// With no more calls than this in flight, nothing waits.
const FEW_CALLS: usize = 8;
/// A batch of this length is worth its write.
const ENOUGH: usize = 64 << 10;
const MAX_ROUNDS: u8 = 5;
/// Replies wait only after this many writes of replies in a row. A burst of a few calls stays below it.
const MIN_STREAK: u8 = 8;
/// A longer pause between two writes ends the streak. So does a round that a busy runtime has made as long.
const MAX_PAUSE_IN_STREAK: Duration = Duration::from_millis(10);

/// What waits to be written.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) bytes: usize,
    pub(super) requests: usize,
    pub(super) has_replies: bool,
    /// Whether the replies have already waited too long.
    pub(super) is_overdue: bool,
}

/// What a batch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// The tasks that are ready to run.
    Tasks,
    /// These, and a look of the runtime at its sockets.
    Sockets,
}

/// How many more messages a batch may get soon.
#[derive(Clone, Copy, Default)]
pub(super) struct Outlook {
    /// The calls in flight, whose callers may soon make further ones.
    pub(super) calls: usize,
    /// The peer's requests that are unanswered while handlers are running.
    pub(super) replies: usize,
}

#[derive(Default)]
pub(super) struct Delay {
    /// The wait of the next batch, if it has begun.
    wait: Option<Wait>,
    /// How many batches of replies have begun in quick succession, and when the last one did.
    streak: u8,
    last_replies_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Wait {
    since: Instant,
    rounds: u8,
    /// The length of the batch before the last round.
    bytes: usize,
}

impl Delay {
    /// What the batch waits for next; `None` if it is written now.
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
        let waits = may_grow && load.bytes < ENOUGH && !load.is_overdue && now() < since + MAX_DELAY;
        self.wait = waits.then_some(Wait { since, rounds: rounds.saturating_add(1), bytes: load.bytes });
        waits.then_some(round)
    }

    /// The first round of a batch on a busy stream.
    fn begin(&mut self, load: Load, outlook: Outlook, now: Instant) -> Option<Round> {
        let waits = if outlook.replies > 0 {
            let is_quick = self.last_replies_at.replace(now).is_some_and(|at| now < at + MAX_PAUSE_IN_STREAK);
            self.streak = if is_quick { self.streak.saturating_add(1) } else { 1 };
            self.streak > MIN_STREAK || outlook.calls > FEW_CALLS
        } else {
            true
        };
        let round = (waits && !load.is_overdue).then_some(Round::Tasks);
        self.wait = round.map(|_| Wait { since: now, rounds: 1, bytes: load.bytes });
        round
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_waits_only_while_it_may_grow_and_never_for_long() {
        let busy = Load { bytes: 100, requests: 2, ..Load::default() };
        let mut delay = Delay::default();
        // The load, the calls, the microseconds that a round takes, and the rounds.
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
    fn replies_wait_only_while_each_round_adds_one() {
        // The replies to come, the bytes and the microseconds that a round adds, and the rounds.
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
    fn replies_wait_only_after_a_streak_of_writes() {
        let (mut delay, mut now) = (Delay::default(), Instant::now());
        let (load, outlook) =
            (Load { bytes: 30, has_replies: true, ..Load::default() }, Outlook { calls: 0, replies: 64 });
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
