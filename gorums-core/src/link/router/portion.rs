//! How many messages are routed before the tasks that they wake get a turn. Pure.
//!
//! Replies wake callers, and a handler that waits has usually woken the task that it waits for. If those tasks run soon, their memory
//! is still in the cache of this thread. Thousands at once would push one another out of it, and overflow from the thread's own queue
//! of tasks into the one that all threads share.
//!
//! So messages are routed in portions of a limited weight. A reply weighs 1, and a request whose handler finishes at once nothing.

use tokio::time::Instant;

/// Half of what the queue of one of tokio's threads holds.
const PORTION_WEIGHT: usize = 128;
/// A handler that waits touches far more memory than a reply. It also uses up some of the driver's cooperative budget, without which
/// later handlers would need a second poll to begin.
pub(crate) const WAITING_HANDLER_WEIGHT: usize = 8;

/// Since when messages have been waiting for the next portion.
#[derive(Default)]
pub(crate) struct Portions(Option<Instant>);

impl Portions {
    /// Whether the last portion was full, so that messages may be left.
    pub(crate) fn is_paused(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn pause(&mut self, now: Instant) {
        self.0 = Some(now);
    }

    /// The weight that may be routed before the next pause. On a busy runtime, pauses are long. So that messages do not
    /// pile up there, each millisecond of the last one adds a portion.
    pub(crate) fn next(&mut self, now: impl FnOnce() -> Instant) -> usize {
        let paused = self.0.take().map_or(0, |since| (now() - since).as_millis() as usize);
        PORTION_WEIGHT.saturating_mul(paused.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn replies_catch_up_after_a_long_pause() {
        let (mut portions, start) = (Portions::default(), Instant::now());
        for (micros, replies) in [(999, PORTION_WEIGHT), (10_000, 11 * PORTION_WEIGHT), (0, PORTION_WEIGHT)] {
            let pause = Duration::from_micros(micros);
            portions.pause(start);
            assert_eq!(portions.next(|| start + pause), replies);
            assert!(!portions.is_paused());
            assert_eq!(portions.next(|| start + pause), PORTION_WEIGHT);
        }
    }
}
