//! Adapts window and frame sizes to the link. The caller supplies the current time.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use crate::transport::{MAX_FRAME, STREAM_WINDOW};

const MIN_WINDOW: usize = STREAM_WINDOW as usize;
const MAX_WINDOW: usize = 32 << 20;
/// The number of bytes by which all windows in this process may still grow.
static BUDGET: AtomicUsize = AtomicUsize::new(512 << 20);
/// Below this round-trip time, the initial window is large enough, and the measurement mostly reflects
/// scheduling delay.
const FAR: Duration = Duration::from_millis(5);
/// Longer round-trip times are capped at this value.
const FARTHEST: Duration = Duration::from_millis(500);

/// The size of a receive window. The target size is three times the amount that the receiver consumes per
/// round trip. A window therefore grows only while the handlers keep up, and never becomes a standing queue.
pub(super) struct WindowSize {
    budget: &'static AtomicUsize,
    /// The number of bytes that this window has taken from the budget.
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

    /// Returns the credit to grant for the bytes `consumed` since the last grant.
    pub(super) fn credit(&mut self, consumed: usize, round_trip: Duration, now: Instant) -> usize {
        let Some(since) = self.granted.replace(now) else { return consumed };

        let round_trip = if round_trip < FAR { Duration::ZERO } else { round_trip.min(FARTHEST) };
        let wanted = 3 * consumed as u128 * round_trip.as_micros() / (now - since).as_micros().max(1);
        let wanted = wanted.min(MAX_WINDOW as u128) as usize;
        // At most double the window with each grant, because consumption is bursty.
        let wanted = wanted.min(2 * (MIN_WINDOW + self.extra)).saturating_sub(MIN_WINDOW);

        if wanted < self.extra {
            let less = (self.extra - wanted).min(consumed / 8);
            self.extra -= less;
            self.budget.fetch_add(less, Relaxed);
            return consumed - less;
        }

        let more = wanted - self.extra;
        let left = self.budget.try_update(Relaxed, Relaxed, |left| Some(left.saturating_sub(more)));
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
/// How long one frame should occupy the link. Messages for other order keys have to wait this long.
const FRAME_TIME: Duration = Duration::from_millis(5);

/// The frame length, which tracks how much the byte stream accepts in [`FRAME_TIME`].
pub(super) struct FrameSize {
    pub(super) bytes: usize,
    /// When the current measurement began.
    since: Option<Instant>,
    /// The number of bytes sent during the current measurement.
    sent: usize,
}

impl Default for FrameSize {
    fn default() -> Self {
        Self { bytes: MIN_FRAME, since: None, sent: 0 }
    }
}

impl FrameSize {
    /// Records that a full-length frame was sent. Each measurement spans more bytes than a link's buffers can
    /// absorb in one burst.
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

    /// Consumes 1 MiB per interval, and returns the window size that results from the granted credits.
    fn consume(window: &mut WindowSize, round_trip: Duration, interval: Duration) -> usize {
        let start = window.granted.unwrap_or_else(Instant::now);
        (1..500).fold(MIN_WINDOW + window.extra, |size, turn| {
            size + window.credit(MIB, round_trip, start + turn * interval) - MIB
        })
    }

    #[test]
    fn window_size_tracks_consumption_up_to_shared_budget() {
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
