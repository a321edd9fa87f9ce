//! Sources of wall-clock time.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{SystemTime, UNIX_EPOCH};

/// A wall clock. It may jump, stall or be wrong, which affects only how closely timestamps track real time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since 1970.
    fn now_ms(&self) -> u64;
}

/// The system clock, with an offset that tests can set to simulate clock jumps.
#[derive(Debug, Default)]
pub struct SystemClock {
    shift_ms: AtomicI64,
}

impl SystemClock {
    /// Sets the clock's offset to `ms` milliseconds, replacing any previous offset.
    pub fn shift(&self, ms: i64) {
        self.shift_ms.store(ms, Relaxed);
    }
}

impl Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        (since.as_millis() as u64).saturating_add_signed(self.shift_ms.load(Relaxed))
    }
}
