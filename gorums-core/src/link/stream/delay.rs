//! Whether a batch waits for more requests before it is written. Pure.
//!
//! A write costs as much as some twenty short requests. With many calls in flight, replies are about to wake callers, who then
//! queue more. So the task that writes lets them run first. It never sleeps for that: on an idle runtime, all rounds together
//! take microseconds.

use std::time::Duration;

use tokio::time::Instant;

/// With no more calls than this in flight, nothing waits.
const FEW_CALLS: usize = 8;
/// A batch of this length is worth its write.
const ENOUGH: usize = 64 << 10;
const MAX_ROUNDS: u8 = 5;
/// No further round begins after this time: on a busy runtime, rounds are long.
const MAX_DELAY: Duration = Duration::from_micros(500);

/// What waits to be written.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) bytes: usize,
    pub(super) requests: usize,
    pub(super) has_replies: bool,
}

/// What a batch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// The tasks that are ready to run.
    Tasks,
    /// These, and a look of the runtime at its sockets.
    Sockets,
}

/// Since when the next batch has waited, and for how many rounds.
#[derive(Default)]
pub(super) struct Delay(Option<(Instant, u8)>);

impl Delay {
    /// What the batch waits for next, with so many `calls` in flight; `None` if it is written now.
    pub(super) fn next(&mut self, load: Load, calls: usize, now: impl FnOnce() -> Instant) -> Option<Round> {
        let Some((since, rounds)) = self.0.take() else {
            self.0 = (calls > FEW_CALLS).then(|| (now(), 1));
            return self.0.map(|_| Round::Tasks);
        };
        let may_grow = !load.has_replies && load.bytes < ENOUGH && 4 * load.requests < 3 * calls;
        self.0 =
            (may_grow && rounds < MAX_ROUNDS && now() < since + MAX_DELAY).then_some((since, rounds + 1));
        self.0.map(|_| Round::Sockets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_waits_only_while_it_may_grow_and_never_for_long() {
        let busy = Load { bytes: 100, requests: 2, has_replies: false };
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
        ] {
            let start = Instant::now();
            let waits = |round: &u64| {
                delay.next(load, calls, || start + Duration::from_micros(round * micros)).is_some()
            };
            assert_eq!((0..100).take_while(waits).count(), rounds);
        }
    }
}
