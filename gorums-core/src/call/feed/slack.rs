//! Estimates how long an upload can afford to wait for a node that its quorum does not need. This module does
//! not read the clock.

use std::time::Duration;

use crate::link::flow::handlers::UPLOAD_WINDOW;

/// The fraction of its timeout that an upload of unknown length may spend waiting for slow nodes. If the
/// timeout is twice the time that the quorum needs, this is enough for a node that runs at 60% of the
/// quorum's speed.
const SHARE_FOR_UNKNOWN_LENGTH: f64 = 1.0 / 3.0;
/// The fraction of its timeout that an upload of known length reserves for replies and forecast errors.
const SHARE_IN_RESERVE: f64 = 0.2;
/// The fraction of its timeout that an upload may always spend waiting. The first chunks are often slow,
/// which makes early forecasts too pessimistic.
const SHARE_BEFORE_FORECAST: f64 = 1.0 / 64.0;

/// Tracks an upload's progress to forecast when its quorum could finish.
#[derive(Default)]
pub(super) struct Slack {
    /// The number of chunks, if the source knows it.
    total_chunks: Option<usize>,
    read_chunks: usize,
    read_bytes: usize,
    /// The total duration of earlier stalls, during which the quorum waited for slower nodes.
    stalled: Duration,
    /// The lowest average time per byte seen so far. It is usually set at the first stall, because later
    /// averages include time spent waiting.
    quorum_seconds_per_byte: Option<f64>,
}

impl Slack {
    pub(super) fn new(total_chunks: Option<usize>) -> Self {
        Self { total_chunks, ..Self::default() }
    }

    pub(super) fn knows_length(&self) -> bool {
        self.total_chunks.is_some()
    }

    pub(super) fn record_chunk(&mut self, bytes: usize) {
        self.read_chunks += 1;
        self.read_bytes = self.read_bytes.saturating_add(bytes);
    }

    pub(super) fn record_stall(&mut self, length: Duration) {
        self.stalled += length;
    }

    /// Returns how much longer the upload may wait. `elapsed` is its total running time, which includes the
    /// current `stall`.
    #[expect(clippy::cast_precision_loss, reason = "a forecast is an estimate")]
    pub(super) fn time_left(&mut self, elapsed: Duration, stall: Duration, timeout: Duration) -> Duration {
        let [elapsed, stalled, timeout] =
            [elapsed, self.stalled + stall, timeout].map(|time| time.as_secs_f64());

        let chunk_size = self.read_bytes as f64 / self.read_chunks.max(1) as f64;
        // Estimate how many bytes the quorum has consumed. Everything read from the source has been sent, but
        // up to one flow-control window may still be buffered, and one more chunk may be in progress.
        let consumed = (self.read_bytes as f64 - chunk_size.max(UPLOAD_WINDOW as f64) - chunk_size).max(1.0);

        let fastest = self.quorum_seconds_per_byte.unwrap_or(f64::MAX).min(elapsed / consumed);
        self.quorum_seconds_per_byte = Some(fastest);
        // Time outside of stalls is attributed to the quorum, so the estimate rises if the quorum or the
        // source slows down.
        let seconds_per_byte = fastest.max((elapsed - stalled) / consumed);

        let lost = elapsed - seconds_per_byte * consumed;
        let affordable = self.total_chunks.map_or(SHARE_FOR_UNKNOWN_LENGTH * timeout, |total| {
            (1.0 - SHARE_IN_RESERVE) * timeout - seconds_per_byte * chunk_size * total as f64
        });
        let left = (affordable - lost).max(SHARE_BEFORE_FORECAST * timeout - stalled);
        Duration::try_from_secs_f64(left).unwrap_or_default()
    }
}
