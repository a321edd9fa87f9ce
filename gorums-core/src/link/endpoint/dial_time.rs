//! Tracks a node's dials, so that the wait for a connection does not count as its latency.
//!
//! Staged calls must still avoid a node whose dial hangs. A dial that has kept such a call waiting is therefore
//! *overdue*, which lowers the node's rank only until it is connected.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// The values of `state` while the node is being dialled. They are greater than any time.
const DIALLING: u64 = u64::MAX - 1;
const OVERDUE: u64 = u64::MAX;

pub(super) struct DialTime {
    created: Instant,
    /// When the main stream was last opened, in nanoseconds since `created`, or 0 before the first dial.
    state: AtomicU64,
}

impl Default for DialTime {
    fn default() -> Self {
        Self { created: Instant::now(), state: 0.into() }
    }
}

impl DialTime {
    /// Records the start of an attempt. If the previous attempt was overdue, so is this one.
    pub(super) fn begin_dial(&self) {
        self.state.fetch_max(DIALLING, Relaxed);
    }

    pub(super) fn end_dial(&self) {
        self.state.store(self.created.elapsed().as_nanos() as u64, Relaxed);
    }

    /// Marks the current dial as overdue. Does nothing if the node is connected.
    pub(super) fn mark_overdue(&self) {
        let _ = self.state.compare_exchange(DIALLING, OVERDUE, Relaxed, Relaxed);
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.state.load(Relaxed) == OVERDUE
    }

    /// Returns how long a request that began at `start` waited for the connection, or `None` during a dial.
    pub(super) fn since(&self, start: Instant) -> Option<Duration> {
        match self.state.load(Relaxed) {
            0 => Some(Duration::ZERO),
            DIALLING | OVERDUE => None,
            nanos => Some((self.created + Duration::from_nanos(nanos)).saturating_duration_since(start)),
        }
    }
}
