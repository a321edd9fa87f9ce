//! Provides the runtime for each start of a host, so that its monotonic clock runs on across a restart.
//!
//! The paused clock of a runtime begins at the real time when it is built. Advancing it by a real-time difference would shift
//! Tokio's timer wheel, and then no seed would repeat. So the runtimes of many starts are built together, and their clocks begin
//! within microseconds of one another. Later ones begin later, so the clock never runs backwards.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::stepper::Stepper;

/// More starts than a host has in most runs. With each further batch, its clock jumps ahead by the real time since the last one.
const BATCH: u32 = 32;
/// If one runtime takes longer to build, the operating system has interrupted the thread.
const INTERRUPTION: Duration = Duration::from_micros(500);
/// Bounds the cost on a machine that is always that slow.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct Runtimes {
    ready: VecDeque<Stepper>,
    /// They stay until the end of the run, because async code may not drop a runtime.
    discarded: Vec<Stepper>,
}

impl Runtimes {
    /// The runtime for the start with this number, with its clock at zero. `build` makes the one for any start.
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
