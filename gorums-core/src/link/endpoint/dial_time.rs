//! Tracks when a node was last connected, so that the wait for a connection does not count as its latency.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// The value of `connected_nanos` during a dial.
const DIALLING: u64 = u64::MAX;

pub(super) struct DialTime {
    created: Instant,
    /// When the main stream was last opened, in nanoseconds since `created`, or 0 before the first dial.
    connected_nanos: AtomicU64,
}

impl Default for DialTime {
    fn default() -> Self {
        Self { created: Instant::now(), connected_nanos: 0.into() }
    }
}

impl DialTime {
    pub(super) fn begin_dial(&self) {
        self.connected_nanos.store(DIALLING, Relaxed);
    }

    pub(super) fn end_dial(&self) {
        self.connected_nanos.store(self.created.elapsed().as_nanos() as u64, Relaxed);
    }

    /// Returns how long a request that began at `start` waited for the connection, or `None` during a dial.
    pub(super) fn since(&self, start: Instant) -> Option<Duration> {
        match self.connected_nanos.load(Relaxed) {
            0 => Some(Duration::ZERO),
            DIALLING => None,
            nanos => Some((self.created + Duration::from_nanos(nanos)).saturating_duration_since(start)),
        }
    }
}
