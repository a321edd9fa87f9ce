//! Random choices and short pauses for tests that look for races.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

/// A test's random number generator. If the test fails, the seed is printed; set `GORUMS_SEED` to repeat the
/// same choices.
pub struct TestRng {
    seed: u64,
    random: Mutex<StdRng>,
}

impl TestRng {
    pub fn new() -> Self {
        let given = std::env::var("GORUMS_SEED").ok();
        let seed =
            given.map_or_else(rand::random, |seed| seed.parse().expect("GORUMS_SEED should be a number"));
        Self { seed, random: Mutex::new(StdRng::seed_from_u64(seed)) }
    }

    /// Returns a separate generator for one task, so that its choices do not depend on other tasks.
    pub fn for_task(&self, task: u64) -> Self {
        let seed = self.seed.wrapping_add(task.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        Self { seed: self.seed, random: Mutex::new(StdRng::seed_from_u64(seed)) }
    }

    fn random(&self) -> MutexGuard<'_, StdRng> {
        self.random.lock().unwrap()
    }

    pub fn number(&self, range: Range<u64>) -> u64 {
        self.random().random_range(range)
    }

    /// Returns a random half of the numbers below `count`, in random order.
    pub fn half(&self, count: usize) -> Vec<usize> {
        let mut numbers: Vec<_> = (0..count).collect();
        numbers.shuffle(&mut self.random());
        numbers.truncate(count / 2);
        numbers
    }

    /// Yields to other tasks for a random time of up to `micros` microseconds.
    pub async fn pause(&self, micros: u64) {
        let length = Duration::from_micros(self.number(0..micros + 1));
        pause(length).await;
    }
}

impl Drop for TestRng {
    #[expect(clippy::print_stderr, reason = "the seed is needed to reproduce the failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failed with GORUMS_SEED={}", self.seed);
        }
    }
}

/// Yields to other tasks for `length`. Unlike Tokio's timers, this has sub-millisecond resolution.
pub async fn pause(length: Duration) {
    let start = Instant::now();
    while start.elapsed() < length {
        tokio::task::yield_now().await;
    }
}
