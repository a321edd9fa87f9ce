//! Counters and latency histograms that all callers share.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// The phase of a measurement, which determines whether finished calls are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Phase {
    /// Calls are not counted yet.
    WarmUp = 0,
    /// Calls are counted.
    Measure = 1,
    /// Calls are no longer counted, and no new calls start.
    Stop = 2,
}

/// The number of histograms that the callers share. More would use too much memory, and fewer would cause
/// lock contention.
const SHARDS: usize = 8;
/// Latencies are recorded with 3 significant digits, and are clamped to this maximum.
const LONGEST: Duration = Duration::from_secs(60);

/// Counters, and histograms of latencies in nanoseconds.
#[derive(Debug)]
pub(crate) struct Recorder {
    phase: AtomicU8,
    done: AtomicU64,
    errors: AtomicU64,
    first_error: Mutex<Option<String>>,
    last_degraded: Mutex<Option<Instant>>,
    shards: Vec<Mutex<Histogram<u64>>>,
    /// The latencies of successful calls in an open loop, where `shards` also include the failed calls.
    paced_successes: Mutex<Histogram<u64>>,
}

impl Recorder {
    pub(crate) fn new() -> Self {
        Self {
            phase: AtomicU8::new(Phase::WarmUp as u8),
            done: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            first_error: Mutex::new(None),
            last_degraded: Mutex::new(None),
            shards: (0..SHARDS).map(|_| Mutex::new(histogram())).collect(),
            paced_successes: Mutex::new(histogram()),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Relaxed) {
            0 => Phase::WarmUp,
            1 => Phase::Measure,
            _ => Phase::Stop,
        }
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Relaxed);
    }

    /// Counts a successful call and records its latency. This ignores the phase, which the caller must check.
    pub(crate) fn succeeded(&self, caller: usize, latency: Duration) {
        self.count();
        self.latency(caller, latency);
    }

    /// Counts a successful call in an open loop, and records its latency apart from those of failed calls.
    pub(crate) fn paced_call_succeeded(&self, latency: Duration) {
        self.count();
        record(&self.paced_successes, latency);
    }

    /// Counts a successful call.
    fn count(&self) {
        self.done.fetch_add(1, Relaxed);
    }

    /// Records a call's latency, or a lower bound if the call did not finish.
    pub(crate) fn latency(&self, caller: usize, latency: Duration) {
        record(&self.shards[caller % SHARDS], latency);
    }

    /// Counts a failed call, and keeps the error if it is the first.
    pub(crate) fn failed(&self, error: &anyhow::Error) {
        if self.errors.fetch_add(1, Relaxed) == 0 {
            *lock(&self.first_error) = Some(format!("{error:#}"));
        }
    }

    /// Records that the call scheduled for `due` failed or was slow.
    pub(crate) fn record_degraded(&self, due: Instant) {
        let mut last = lock(&self.last_degraded);
        *last = (*last).max(Some(due));
    }

    /// Returns the scheduled start of the last call that failed or was slow.
    pub(crate) fn last_degraded(&self) -> Option<Instant> {
        *lock(&self.last_degraded)
    }

    pub(crate) fn done(&self) -> u64 {
        self.done.load(Relaxed)
    }

    pub(crate) fn errors(&self) -> u64 {
        self.errors.load(Relaxed)
    }

    pub(crate) fn first_error(&self) -> Option<String> {
        lock(&self.first_error).clone()
    }

    /// Returns the median latency of the successful calls in an open loop, if there were any.
    pub(crate) fn paced_success_median(&self) -> Option<Duration> {
        let successes = lock(&self.paced_successes);
        (!successes.is_empty()).then(|| Duration::from_nanos(successes.value_at_quantile(0.5)))
    }

    /// Merges the latencies of all callers into one histogram.
    pub(crate) fn latencies(&self) -> Histogram<u64> {
        let mut all = histogram();
        for shard in &self.shards {
            // This cannot fail, because all histograms have the same bounds.
            let _ = all.add(&*lock(shard));
        }
        all
    }
}

#[expect(clippy::expect_used, reason = "the bounds are constants that the crate allows")]
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST.as_nanos() as u64, 3).expect("the histogram bounds should be valid")
}

fn record(histogram: &Mutex<Histogram<u64>>, latency: Duration) {
    let nanos = latency.min(LONGEST).as_nanos() as u64;
    lock(histogram).saturating_record(nanos.max(1));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn success_median_ignores_failed_calls() {
        let recorder = Recorder::new();
        let success = Duration::from_nanos(800);

        recorder.latency(0, Duration::from_nanos(5));
        assert_eq!(recorder.paced_success_median(), None);

        recorder.paced_call_succeeded(success);
        assert_eq!(recorder.paced_success_median(), Some(success));
        assert_eq!(recorder.done(), 1);
    }

    #[test]
    fn aggregates_results_from_all_callers() {
        let recorder = Recorder::new();

        for caller in 0..20 {
            recorder.succeeded(caller, Duration::from_micros(10));
        }
        recorder.latency(3, Duration::from_secs(1_000));
        recorder.failed(&anyhow::anyhow!("first"));
        recorder.failed(&anyhow::anyhow!("second"));

        let latencies = recorder.latencies();
        assert_eq!(recorder.done(), 20);
        assert_eq!(recorder.errors(), 2);
        assert_eq!(latencies.len(), 21);
        assert_eq!(recorder.first_error().as_deref(), Some("first"));
        assert!(latencies.max() >= 60_000_000_000);
        assert!((9_900..10_100).contains(&latencies.value_at_quantile(0.5)));
    }
}
