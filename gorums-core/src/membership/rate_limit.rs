//! Rate limiting for background work that is triggered by calls.

use std::time::Duration;

use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A rate limiter that allows the first attempt immediately, and doubles the pause after each attempt.
#[derive(Default)]
pub(super) struct RateLimit {
    next: Option<Instant>,
    pause: Duration,
}

impl RateLimit {
    /// Returns whether an attempt may start now, and records the attempt if so.
    pub(super) fn try_begin(&mut self) -> bool {
        let now = Instant::now();
        if self.next.is_some_and(|next| now < next) {
            return false;
        }

        self.pause = (2 * self.pause).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        self.next = Some(now + self.pause);
        true
    }
}
