//! Snapshots, spans and metrics.
//!
//! [`ConfigurationStats`] and [`ServerStats`] are snapshots of states and counters.
//!
//! Each call is a span of the crate `tracing`, at the level `DEBUG`. [`TraceHandlers`] adds spans for handlers, and a [`Propagator`]
//! joins the spans of several processes into one trace.
//!
//! With the feature `metrics` or `metrics-0-25`, the builders have a method `metrics`, which reports to the recorder of the crate
//! [metrics](https://docs.rs/metrics).

pub use gorums_core::{
    ConfigurationStats, NodeReport, NodeStats, Propagator, QueueCounts, ServerStats, TraceHandlers,
};

#[cfg(any(feature = "metrics", feature = "metrics-0-25"))]
#[doc = feature_badge!("metrics")]
pub use gorums_core::{MeasureHandlers, sample_histograms};
