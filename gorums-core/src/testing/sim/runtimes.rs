//! Provides a runtime for each start of a host, so that the host's monotonic clock is continuous across
//! restarts.
//!
//! A runtime's paused clock starts at the real time at which the runtime is built. Advancing it by a
//! real-time difference would shift Tokio's timer wheel and make runs irreproducible. Instead, the runtimes
//! for many starts are built in one batch, so their clocks start within microseconds of one another. They are
//! used in the order they were built, so the clock never runs backwards.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::stepper::Stepper;

/// The number of runtimes per batch, which is more than a host needs in most runs. With each new batch, the
/// host's clock jumps ahead by the real time since the previous batch.
const BATCH: u32 = 32;
/// If building one runtime takes longer than this, the operating system probably preempted the thread.
const INTERRUPTION: Duration = Duration::from_micros(500);
/// The maximum number of attempts to build a batch without being preempted, in case the machine is always
/// slow.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct Runtimes {
    ready: VecDeque<Stepper>,
    /// Unused runtimes are kept until the run ends, because async code must not drop a runtime.
    discarded: Vec<Stepper>,
}

impl Runtimes {
    /// Returns the runtime for start number `start`, with its clock at zero. `build` creates the runtime for
    /// a given start number.
    pub(super) fn take(&mut self, start: u32, build: impl Fn(u32) -> Stepper) -> Stepper {
        if self.ready.is_empty() {
            self.refill(start, build);
        }
        self.ready.pop_front().expect("a batch is not empty")
    }

    fn refill(&mut self, first: u32, build: impl Fn(u32) -> Stepper) {
        for _ in 0..ATTEMPTS {
            self.discarded.extend(self.ready.drain(..));

            let mut slowest = Duration::ZERO;
            for start in first..first + BATCH {
                let began = Instant::now();
                self.ready.push_back(build(start));
                slowest = slowest.max(began.elapsed());
            }

            if slowest < INTERRUPTION {
                return;
            }
        }
    }
}
