//! Snapshots, spans and metrics.
//!
//! [`ConfigurationStats`] and [`ServerStats`] are snapshots of state and counters.
//!
//! Each call creates a `tracing` span at the `DEBUG` level. [`TraceHandlers`] adds spans for handlers, and a
//! [`Propagator`] joins spans from several processes into one trace.
//!
//! With the `metrics` or `metrics-0-25` feature, the builders have a `metrics` method, which enables
//! reporting to the [metrics](https://docs.rs/metrics) crate's recorder.

pub use gorums_core::{
    ConfigurationStats, NodeReport, NodeStats, Propagator, QueueCounts, ServerStats, TraceHandlers,
};

#[cfg(any(feature = "metrics", feature = "metrics-0-25"))]
#[doc = feature_badge!("metrics")]
pub use gorums_core::{MeasureHandlers, sample_histograms};
