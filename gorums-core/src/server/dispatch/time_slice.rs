//! Tracks time for a task that runs handlers inline. It keeps a clock reading that is recent enough for
//! deadline checks, and limits how long the task runs without yielding.
//!
//! Reading the clock costs a tenth as much as a fast handler. The clock is therefore read after every handler
//! at first, and less and less often once the method has proved to be fast.

use std::time::Duration;

use tokio::time::Instant;

/// Once handlers have run for this long, the task writes their replies and yields to other tasks.
const SLICE: Duration = Duration::from_millis(5);
/// The target for how stale the clock reading may become. While consecutive readings are closer together than
/// this, the number of handlers between readings keeps growing.
const QUICK: Duration = Duration::from_millis(1);
const MAX_STRIDE: u32 = 16;

#[derive(Default)]
pub(crate) struct TimeSlice {
    /// The last clock reading.
    last_reading: Option<Instant>,
    used: Duration,
    is_spent: bool,
    /// How many handlers run between two clock readings.
    stride: u32,
    /// How many handlers have run since the last clock reading.
    handlers: u32,
}

impl TimeSlice {
    pub(crate) fn begin(&mut self) {
        self.used = Duration::ZERO;
        self.is_spent = false;
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// Returns whether the last clock reading is at or past this deadline.
    pub(crate) fn is_past(&self, deadline: Instant) -> bool {
        self.last_reading.is_some_and(|reading| reading >= deadline)
    }

    /// Forces a clock read after the next handler, because that handler may be slower than the previous ones.
    pub(crate) fn reset_estimate(&mut self) {
        self.stride = 0;
    }

    /// Records that a handler has run. The handler started no earlier than `after`.
    pub(crate) fn ran(&mut self, after: Instant) {
        self.handlers += 1;
        if self.handlers >= self.stride {
            self.read_clock(after);
        }
    }

    #[inline(never)]
    fn read_clock(&mut self, after: Instant) {
        let now = Instant::now();
        let since = self.last_reading.replace(now).map_or(after, |reading| reading.max(after));
        let took = now - since;

        self.used += took;
        self.is_spent = self.used >= SLICE;
        self.stride = if took < QUICK { (2 * self.stride + 1).min(MAX_STRIDE) } else { 0 };
        self.handlers = 0;
    }
}
