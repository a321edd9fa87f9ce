//! Snapshots, spans and metrics.
//!
//! [`ConfigurationStats`] and [`ServerStats`] are snapshots of state and counters.
//!
//! Each call creates a `tracing` span at the `DEBUG` level. [`TraceHandlers`] adds spans for handlers, and a
//! [`Propagator`] joins spans from several processes into one trace.
//!
//! With the `metrics` or `metrics-0-25` feature, the builders have a `metrics` method, which enables
//! reporting to the [metrics](https://docs.rs/metrics) crate's recorder.
//!
//! # Span fields
//!
//! A call's span has the fields `otel.name`, `otel.kind`, `rpc.system`, `rpc.service`, `rpc.method`, `type`
//! and `nodes`. When the call ends, the span records `replies`, `failures`, `outcome`, `otel.status_code` and
//! `rpc.system.name`. After a failure, `error.type` repeats the outcome. Each retry emits an event, but a
//! node that has not responded by the end of the call produces none. [`TraceHandlers`] lists the fields of a
//! handler's span.
//!
//! The spans are modelled on OpenTelemetry's semantic conventions for RPC. Where versions 1.37 and 1.44 name
//! a field differently, gorums sets both names. These differences remain:
//!
//! - A span's name is `guide.Register.Read`, not `guide.Register/Read`.
//! - `rpc.method` is `Read`, as in version 1.37. Newer versions use `guide.Register/Read`.
//! - The status after a success is `Ok`, not unset.
//! - `nodes`, `replies`, `failures`, `peer` and `network.peer.port` are unsigned integers, which
//!   tracing-opentelemetry exports as strings. In the conventions, ports and counts are integers.
//! - A call has one client span for all of its nodes, without `server.address` or a response status code. The
//!   conventions have one per RPC, with both attributes.

pub use gorums_core::{
    ConfigurationStats, NodeReport, NodeStats, Propagator, QueueCounts, ServerStats, TraceHandlers,
};

#[cfg(any(feature = "metrics", feature = "metrics-0-25"))]
#[doc = feature_badge!("metrics")]
pub use gorums_core::{MeasureHandlers, sample_histograms};
