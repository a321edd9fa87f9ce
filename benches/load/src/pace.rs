//! Schedules calls at a fixed rate, regardless of whether earlier calls have finished.
//!
//! Each call has a scheduled start time, and its latency is measured from that time. A server that stalls
//! delays every call scheduled during the stall, and all of their latencies show it. This avoids *coordinated
//! omission* (Gil Tene, "How not to measure latency"), which occurs when a caller starts each call only after
//! the previous one has finished.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// A schedule that hands out the start times of calls.
#[derive(Debug)]
pub(crate) struct Pace {
    start: Instant,
    rate: u64,
    /// One permit for each call that is due but has not been taken by a caller.
    due: Semaphore,
    taken: AtomicU64,
    stopped: AtomicBool,
}

/// Drives a [`Pace`] from a background thread until it is dropped.
#[derive(Debug)]
pub(crate) struct Pacer {
    pace: Arc<Pace>,
    thread: Option<JoinHandle<()>>,
}

/// The thread's minimum sleep time, which applies even if calls are due more often.
const SHORTEST_SLEEP: Duration = Duration::from_micros(20);

impl Pacer {
    /// Starts scheduling `rate` calls per second. A rate of 0 is treated as 1.
    pub(crate) fn start(rate: u64) -> Self {
        let pace = Arc::new(Pace {
            start: Instant::now(),
            rate: rate.max(1),
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        });

        let thread = thread::spawn({
            let pace = pace.clone();
            move || pace.run()
        });
        Self { pace, thread: Some(thread) }
    }

    pub(crate) fn pace(&self) -> Arc<Pace> {
        self.pace.clone()
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.pace.stop();
        if let Some(thread) = self.thread.take() {
            // The thread never panics, so there is no error to report.
            let _ = thread.join();
        }
    }
}

impl Pace {
    /// Waits until a call is due, and returns its scheduled start time. Returns `None` once the schedule is
    /// stopped.
    pub(crate) async fn next(&self) -> Option<Instant> {
        self.due.acquire().await.ok()?.forget();
        Some(self.intended(self.taken.fetch_add(1, Relaxed)))
    }

    /// Stops handing out calls.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Relaxed);
        self.due.close();
    }

    /// Returns the start times of the calls that were due by `end` but never taken. Call this after
    /// [`stop`](Self::stop).
    pub(crate) fn missed(&self, end: Instant) -> impl Iterator<Item = Instant> {
        (self.taken.load(Relaxed)..self.due_by(end)).map(|index| self.intended(index))
    }

    /// Returns the scheduled start time of the call with this zero-based index.
    fn intended(&self, index: u64) -> Instant {
        let nanos = u128::from(index) * 1_000_000_000 / u128::from(self.rate);
        self.start + Duration::from_nanos(nanos as u64)
    }

    /// Returns how many calls are due by `now`.
    fn due_by(&self, now: Instant) -> u64 {
        let nanos = now.saturating_duration_since(self.start).as_nanos();
        (nanos * u128::from(self.rate) / 1_000_000_000) as u64 + 1
    }

    fn run(&self) {
        precise_sleep();
        let mut handed_out = 0;
        while !self.stopped.load(Relaxed) {
            let due = self.due_by(Instant::now());
            self.due.add_permits((due - handed_out) as usize);
            handed_out = due;

            let until_next = self.intended(due).saturating_duration_since(Instant::now());
            thread::sleep(until_next.max(SHORTEST_SLEEP));
        }
    }
}

/// Minimizes this thread's timer slack. By default, the kernel may delay a wake-up by up to 50 µs to save
/// energy.
fn precise_sleep() {
    #[cfg(target_os = "linux")]
    // If this fails, calls just start slightly later, which shows in their latencies.
    let _ = nix::sys::prctl::set_timerslack(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pace(rate: u64) -> Pace {
        Pace {
            start: Instant::now(),
            rate,
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        }
    }

    #[test]
    fn schedule_follows_the_rate() {
        let pace = pace(1_000);
        let after = |micros| pace.due_by(pace.start + Duration::from_micros(micros));
        assert_eq!([after(0), after(999), after(1_000), after(1_000_000)], [1, 1, 2, 1_001]);
        assert_eq!(pace.intended(2_500), pace.start + Duration::from_millis(2_500));

        let last = pace.due_by(pace.start + Duration::from_secs(3)) - 1;
        assert_eq!(pace.intended(last), pace.start + Duration::from_secs(3));
    }

    #[tokio::test]
    async fn hands_out_calls_in_order_and_never_early() {
        let pacer = Pacer::start(10_000);
        let pace = pacer.pace();

        for index in 0..200 {
            let intended = pace.next().await.unwrap();
            assert_eq!(intended, pace.intended(index));
            assert!(Instant::now() >= intended);
        }

        pace.stop();
        assert_eq!(pace.next().await, None);
        assert_eq!(pace.missed(pace.intended(209)).count(), 10);
    }
}
