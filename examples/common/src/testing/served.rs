//! Measures how long clients go without service.

use std::iter::once;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The times at which calls that need a quorum succeeded. Clones share the same record.
#[derive(Clone, Debug, Default)]
pub struct Served(Arc<Mutex<Vec<Instant>>>);

impl Served {
    /// Records that a call has just succeeded.
    pub fn note(&self) {
        self.0.lock().unwrap().push(Instant::now());
    }

    /// Returns whether a call succeeded within the last 300 ms.
    pub fn lately(&self) -> bool {
        self.0.lock().unwrap().last().is_some_and(|at| at.elapsed() < Duration::from_millis(300))
    }

    /// Returns the longest interval without a successful call, from `since` until now.
    pub fn gap(&self, since: Instant) -> Duration {
        let now = Instant::now();
        let served = self.0.lock().unwrap();
        let times = served[served.partition_point(|at| *at < since)..].iter().copied();

        let starts = once(since).chain(times.clone());
        let ends = times.chain([now]);
        let gaps = starts.zip(ends).map(|(from, to)| to.saturating_duration_since(from));
        gaps.max().unwrap_or_default()
    }
}
