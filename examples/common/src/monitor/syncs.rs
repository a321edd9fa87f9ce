//! Measures how long disk syncs take.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// The duration at which a sync counts as slow. A write may wait for several syncs, so syncs this slow can
/// make it exceed a default timeout.
const SLOW: Duration = Duration::from_millis(500);
/// How long a slow sync remains in the node's status. This gives an operator time to run `status` after a
/// failed write.
const REMEMBERED: Duration = Duration::from_secs(60);

/// Sync statistics for all of a node's files.
#[derive(Debug)]
pub(super) struct Syncs {
    pub(super) seconds: Histogram,
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    /// When each running sync began.
    running: Vec<Instant>,
    /// The end time and duration of the last slow sync.
    slow: Option<(Instant, Duration)>,
}

impl Default for Syncs {
    fn default() -> Self {
        // The buckets range from 250 µs to 8 s, like those for call latency.
        Self { seconds: Histogram::new(exponential_buckets(0.000_25, 2.0, 16)), recent: Mutex::default() }
    }
}

impl Syncs {
    pub(super) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        self.recent().running.push(begun);
        let result = sync();
        self.record(begun, Instant::now());
        result
    }

    /// Describes a slow sync that is running or recent.
    pub(super) fn problem(&self, now: Instant) -> Option<String> {
        let recent = self.recent();
        if let Some(time) = recent.running.iter().map(|begun| now - *begun).find(|time| *time >= SLOW) {
            return Some(format!(
                "the disk is slow: a sync has been running for {:.1} s",
                time.as_secs_f64()
            ));
        }

        let (ended, time) = recent.slow.filter(|(ended, _)| now - *ended < REMEMBERED)?;
        Some(format!(
            "the disk is slow: a sync took {:.1} s, {} s ago",
            time.as_secs_f64(),
            (now - ended).as_secs()
        ))
    }

    fn record(&self, begun: Instant, ended: Instant) {
        let time = ended - begun;
        self.seconds.observe(time.as_secs_f64());

        let mut recent = self.recent();
        recent.running.retain(|other| *other != begun);
        if time >= SLOW {
            recent.slow = Some((ended, time));
        }
    }

    fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_sync_is_reported_while_running_and_for_a_minute_after() {
        let syncs = Syncs::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);

        syncs.record(at(0), at(499));
        assert_eq!(syncs.problem(at(500)), None);

        syncs.record(at(1_000), at(4_000));
        syncs.record(at(4_000), at(4_001));
        assert_eq!(syncs.problem(at(9_000)).unwrap(), "the disk is slow: a sync took 3.0 s, 5 s ago");
        assert_eq!(syncs.problem(at(64_000)), None);

        let running = syncs.measure(|| syncs.problem(Instant::now() + SLOW));
        assert!(running.unwrap().contains("has been running"));
        assert_eq!(syncs.problem(Instant::now() + 2 * REMEMBERED), None);
    }
}
