//! Windows and frames that follow the link. The time is passed in.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use crate::transport::{MAX_FRAME, STREAM_WINDOW};

const MIN_WINDOW: usize = STREAM_WINDOW as usize;
const MAX_WINDOW: usize = 32 << 20;
/// What all windows of this process may still grow by.
static BUDGET: AtomicUsize = AtomicUsize::new(512 << 20);
/// On a link with a shorter round trip, the first window is enough, and the measurement is mostly that of the scheduler.
const FAR: Duration = Duration::from_millis(5);
/// A longer round trip counts as this one.
const FARTHEST: Duration = Duration::from_millis(500);

/// The size of a receive window: three times what the receiver consumes in a round trip. So a window grows only while the
/// handlers keep up, and does not become a standing queue.
pub(super) struct WindowSize {
    budget: &'static AtomicUsize,
    /// What it has taken from the budget.
    extra: usize,
    granted: Option<Instant>,
}

impl Default for WindowSize {
    fn default() -> Self {
        Self { budget: &BUDGET, extra: 0, granted: None }
    }
}

impl WindowSize {
    pub(super) fn bytes(&self) -> usize {
        MIN_WINDOW + self.extra
    }

    /// The credit to grant for the bytes that were `consumed` since the last grant.
    pub(super) fn credit(&mut self, consumed: usize, round_trip: Duration, now: Instant) -> usize {
        let Some(since) = self.granted.replace(now) else { return consumed };
        let round_trip = if round_trip < FAR { Duration::ZERO } else { round_trip.min(FARTHEST) };
        let wanted = 3 * consumed as u128 * round_trip.as_micros() / (now - since).as_micros().max(1);
        let wanted = wanted.min(MAX_WINDOW as u128) as usize;
        // It grows at most twofold with each grant, as consumption comes in bursts.
        let wanted = wanted.min(2 * (MIN_WINDOW + self.extra)).saturating_sub(MIN_WINDOW);
        if wanted < self.extra {
            let less = (self.extra - wanted).min(consumed / 8);
            self.extra -= less;
            self.budget.fetch_add(less, Relaxed);
            return consumed - less;
        }
        let more = wanted - self.extra;
        let left = self.budget.fetch_update(Relaxed, Relaxed, |left| Some(left.saturating_sub(more)));
        let more = more.min(left.unwrap_or(0));
        self.extra += more;
        consumed + more
    }
}

impl Drop for WindowSize {
    fn drop(&mut self) {
        self.budget.fetch_add(self.extra, Relaxed);
    }
}

const MIN_FRAME: usize = 16 << 10;
/// How long a frame should hold the link: the messages of other order keys wait for it.
const FRAME_TIME: Duration = Duration::from_millis(5);

/// The length of frames: what the byte stream takes in [`FRAME_TIME`].
pub(super) struct FrameSize {
    pub(super) bytes: usize,
    /// When the measurement began, and what was sent since.
    since: Option<Instant>,
    sent: usize,
}

impl Default for FrameSize {
    fn default() -> Self {
        Self { bytes: MIN_FRAME, since: None, sent: 0 }
    }
}

impl FrameSize {
    /// Called for each frame of full length. A measurement takes more bytes than the buffers of a link swallow at once.
    pub(super) fn sent(&mut self, now: Instant) {
        let elapsed = now - *self.since.get_or_insert(now);
        self.sent += self.bytes;
        if self.sent >= (4 * self.bytes).max(MAX_FRAME as usize) {
            let fits = self.sent as u128 * FRAME_TIME.as_micros() / elapsed.as_micros().max(1);
            let bytes = (fits.min(2 * self.bytes as u128) as usize).clamp(MIN_FRAME, MAX_FRAME as usize);
            *self = Self { bytes, since: None, sent: 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const MIB: usize = 1 << 20;

    /// Consumes a MiB in each interval, and returns the size that the credits add up to.
    fn consume(window: &mut WindowSize, round_trip: Duration, interval: Duration) -> usize {
        let start = window.granted.unwrap_or_else(Instant::now);
        (1..500).fold(MIN_WINDOW + window.extra, |size, turn| {
            size + window.credit(MIB, round_trip, start + turn * interval) - MIB
        })
    }

    #[test]
    fn windows_follow_consumption_within_the_budget() {
        static BUDGET: AtomicUsize = AtomicUsize::new(40 * MIB);
        let [mut first, mut second] =
            [(); 2].map(|()| WindowSize { budget: &BUDGET, extra: 0, granted: None });
        assert_eq!(consume(&mut first, MS, MS / 10), MIN_WINDOW);
        assert_eq!(consume(&mut first, 100 * MS, 20 * MS), 15 * MIB);
        assert_eq!(consume(&mut first, 100 * MS, MS), MAX_WINDOW);
        assert_eq!(consume(&mut second, 100 * MS, MS), 16 * MIB);
        assert_eq!(consume(&mut first, 100 * MS, 100 * MS), MIN_WINDOW);
        drop(second);
        assert_eq!(BUDGET.load(Relaxed), 40 * MIB);
    }
}
