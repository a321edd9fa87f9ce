//! How many replies are routed before their callers get a turn. Pure.
//!
//! Replies wake callers. If those run soon, their tasks and slots are still in the cache of this thread. Thousands at once
//! would push one another out of it, and overflow from the thread's own queue of tasks into the one that all threads share.

use tokio::time::Instant;

/// Half of what the queue of one of tokio's threads holds.
const REPLIES: usize = 128;

/// Since when replies have been waiting for the next portion.
#[derive(Default)]
pub(super) struct Portions(Option<Instant>);

impl Portions {
    /// Whether the last portion was full, so that messages may be left.
    pub(super) fn is_paused(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn pause(&mut self, now: Instant) {
        self.0 = Some(now);
    }

    /// The most replies that are routed before the next pause. On a busy runtime, pauses are long. So that replies do not
    /// pile up there, each millisecond of the last one adds a portion.
    pub(super) fn next(&mut self, now: impl FnOnce() -> Instant) -> usize {
        let paused = self.0.take().map_or(0, |since| (now() - since).as_millis() as usize);
        REPLIES.saturating_mul(paused.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn replies_catch_up_after_a_long_pause() {
        let (mut portions, start) = (Portions::default(), Instant::now());
        for (micros, replies) in [(999, REPLIES), (10_000, 11 * REPLIES), (0, REPLIES)] {
            let pause = Duration::from_micros(micros);
            portions.pause(start);
            assert_eq!(portions.next(|| start + pause), replies);
            assert!(!portions.is_paused());
            assert_eq!(portions.next(|| start + pause), REPLIES);
        }
    }
}
