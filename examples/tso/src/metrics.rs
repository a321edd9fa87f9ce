//! The oracle's metrics, in the `OpenMetrics` text format.

use std::time::Duration;

use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The oracle's counters and latency histogram.
#[derive(Clone, Debug)]
pub(crate) struct Meters {
    pub(crate) granted: Counter,
    pub(crate) calls: Counter,
    pub(crate) refused: Counter,
    pub(crate) fences: Counter,
    pub(crate) extensions: Counter,
    pub(crate) transient: Counter,
    pub(crate) latency: Histogram,
}

impl Default for Meters {
    fn default() -> Self {
        let [granted, calls, refused, fences, extensions, transient] = Default::default();
        // Granting timestamps only waits for a lock, so the buckets are small: 1 µs to 0.26 s.
        let latency = Histogram::new(exponential_buckets(1e-6, 4.0, 10));
        Self { granted, calls, refused, fences, extensions, transient, latency }
    }
}

impl Meters {
    /// Encodes the metrics as text. The `# EOF` marker is omitted, because the Raft node's metrics follow.
    pub(crate) fn text(&self, is_serving: bool, ahead: Duration) -> String {
        let mut registry = Registry::with_prefix("tso");
        let Self { granted, calls, refused, fences, extensions, transient, latency } = self.clone();
        registry.register("timestamps_granted", "Timestamps granted", granted);
        registry.register("calls", "Calls that were granted timestamps", calls);
        registry.register("calls_refused", "Calls that were not granted timestamps", refused);
        registry.register("call_seconds", "Duration of client calls", latency);
        registry.register("fences", "Leadership fences established", fences);
        registry.register("extensions", "Extensions of the timestamp window", extensions);
        registry.register(
            "transient_failures",
            "Transient failures to read or raise the high-water mark",
            transient,
        );

        let serving = Gauge::<i64>::default();
        serving.set(i64::from(is_serving));
        registry.register("serving", "1 if this node is serving timestamps", serving);

        let ahead_seconds = Gauge::<i64>::default();
        ahead_seconds.set(ahead.as_secs().cast_signed());
        registry.register("ahead_seconds", "How far the next timestamp is ahead of the clock", ahead_seconds);

        let mut text = String::new();
        if let Err(error) = text::encode_registry(&mut text, &registry) {
            tracing::warn!("metrics: {error}");
        }
        text
    }
}
