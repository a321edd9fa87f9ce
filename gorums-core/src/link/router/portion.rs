//! Limits how many messages are routed before the tasks they wake get to run. This module is pure logic.
//!
//! Replies wake callers, and a suspended handler has usually woken the task it is waiting for. If those tasks
//! run soon, their data is still in this thread's cache. Waking thousands of them together would evict that
//! data, and overflow the thread's local run queue into the global one.
//!
//! Messages are therefore routed in portions of limited weight. A reply has a weight of 1, and a request
//! whose handler finishes immediately has no weight.

use tokio::time::Instant;

/// The total weight of the messages that are routed before routing pauses. This is half the capacity of a
/// Tokio worker's local run queue.
const PORTION_WEIGHT: usize = 128;
/// The weight of a request whose handler suspends, relative to a reply's weight of 1. Such a handler touches
/// far more memory than a reply. It also consumes some of the driver's cooperative scheduling budget; once
/// that budget runs out, later handlers need a second poll to start.
pub(crate) const WAITING_HANDLER_WEIGHT: usize = 8;

/// Tracks the pause between two portions of routed messages, during which the woken tasks run.
#[derive(Default)]
pub(crate) struct Portions {
    /// When routing was paused, or `None` if it is not paused.
    paused_at: Option<Instant>,
}

impl Portions {
    /// Returns whether routing is paused because it reached the weight limit, in which case there may be
    /// messages left to route.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }

    pub(crate) fn pause(&mut self, now: Instant) {
        self.paused_at = Some(now);
    }

    /// Returns the total weight of the messages that may be routed before the next pause. Pauses are long on
    /// a busy runtime, so each millisecond of the last pause adds another `PORTION_WEIGHT`, to keep messages
    /// from piling up.
    pub(crate) fn next(&mut self, now: impl FnOnce() -> Instant) -> usize {
        let pause_millis = self.paused_at.take().map_or(0, |since| (now() - since).as_millis() as usize);
        PORTION_WEIGHT.saturating_mul(pause_millis.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn routes_more_messages_after_longer_pause() {
        let mut portions = Portions::default();
        let start = Instant::now();

        for (micros, replies) in [(999, PORTION_WEIGHT), (10_000, 11 * PORTION_WEIGHT), (0, PORTION_WEIGHT)] {
            let pause = Duration::from_micros(micros);
            portions.pause(start);
            assert_eq!(portions.next(|| start + pause), replies);

            assert!(!portions.is_paused());
            assert_eq!(portions.next(|| start + pause), PORTION_WEIGHT);
        }
    }
}
