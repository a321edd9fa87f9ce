//! Tracing and metrics for a call: a span with one event per node, the trace context in the metadata, and
//! metrics recorded when the call ends.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tracing::{Level, Span, field};

use crate::error::NodeError;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::link::{handling, trace_context};
use crate::method::{CallType, MethodInfo};
use crate::observe::{CallOutcome, type_label};

/// The `tracing` target for call spans and events.
const TRACING_TARGET: &str = "gorums::call";

/// A call's span and metrics. Dropping this value records the end of the call.
pub(crate) struct CallTelemetry {
    span: Span,
    /// Set if the call is traced.
    started: Option<Instant>,
    replies: u64,
    failures: u64,
    /// Defaults to `Dropped` until another outcome is recorded.
    pub(super) outcome: CallOutcome,
    #[cfg(feature = "metrics-0-25")]
    /// The method's metrics, and the call's start time if its duration is sampled.
    metrics: Option<(Arc<crate::link::pool::metrics::MethodMetrics>, Option<Instant>)>,
}

impl CallTelemetry {
    /// Starts a call's span and metrics. A failover may ask `fallback_count` nodes besides its `targets`.
    /// Returns `None` if both tracing and metrics are disabled.
    pub(crate) fn start_if_enabled(
        targets: &Targets,
        fallback_count: usize,
        method: &MethodInfo,
    ) -> Option<Box<Self>> {
        let is_traced = tracing::enabled!(target: TRACING_TARGET, Level::DEBUG);
        let is_observed = is_traced;
        #[cfg(feature = "metrics-0-25")]
        let is_observed = is_observed || targets.pool().is_some_and(|pool| pool.metrics().is_some());
        is_observed.then(|| Box::new(Self::new(targets, fallback_count, method, is_traced)))
    }

    #[inline(never)]
    fn new(targets: &Targets, fallback_count: usize, method: &MethodInfo, is_traced: bool) -> Self {
        let MethodInfo { name: method, call_type, .. } = *method;
        Self {
            span: if is_traced {
                Self::new_span(targets.len() + fallback_count, method, call_type)
            } else {
                Span::none()
            },
            started: is_traced.then(Instant::now),
            replies: 0,
            failures: 0,
            outcome: CallOutcome::Dropped,
            #[cfg(feature = "metrics-0-25")]
            metrics: targets.pool().and_then(|pool| {
                let metrics = pool.metrics()?.for_method(method, call_type);
                Some((metrics, crate::observe::metrics::sampled_start()))
            }),
        }
    }

    #[cold]
    fn new_span(node_count: usize, method: &'static str, call_type: CallType) -> Span {
        let (service, name) = method.rsplit_once('.').unwrap_or(("", method));
        tracing::debug_span!(
            target: TRACING_TARGET,
            "call",
            otel.name = method,
            otel.kind = "client",
            rpc.system.name = "gorums",
            rpc.service = service,
            rpc.method = name,
            r#type = type_label(call_type),
            nodes = node_count,
            replies = field::Empty,
            failures = field::Empty,
            outcome = field::Empty,
            otel.status_code = field::Empty,
            "error.type" = field::Empty,
        )
    }

    /// Counts and logs a node's reply or error.
    pub(crate) fn record_result(&mut self, node: &Node, error: Option<&NodeError>) {
        let Some(started) = self.started else { return };
        let id = node.id().get();
        let after = || started.elapsed();

        if let Some(error) = error {
            self.failures += 1;
            tracing::debug!(target: TRACING_TARGET, parent: &self.span, node = id, after = ?after(), %error, "failed");
        } else {
            self.replies += 1;
            tracing::debug!(target: TRACING_TARGET, parent: &self.span, node = id, after = ?after(), "replied");
        }
    }

    /// Counts and logs a failed request that will be retried after `retry_delay`.
    pub(crate) fn record_retry(&self, error: &NodeError, retry_delay: Duration) {
        #[cfg(feature = "metrics-0-25")]
        if let Some((metrics, _)) = &self.metrics {
            metrics.record_retry();
        }

        let node = error.node().get();
        tracing::debug!(
            target: TRACING_TARGET,
            parent: &self.span,
            node,
            after = ?retry_delay,
            %error,
            "attempt failed, retrying"
        );
    }

    /// Records the outcome of a one-way call that does not wait for its message to reach the transport.
    /// `errors` are from the nodes that did not queue the message, and `has_quorum` is set if enough other
    /// nodes did.
    pub(crate) fn record_one_way_outcome(&mut self, errors: &[NodeError], has_quorum: bool) {
        for error in errors {
            tracing::debug!(target: TRACING_TARGET, parent: &self.span, node = error.node().get(), %error, "not queued");
        }
        self.outcome = if has_quorum { CallOutcome::Ok } else { CallOutcome::SendFailure };
    }
}

impl Drop for CallTelemetry {
    /// Records the call's outcome in its span and metrics.
    fn drop(&mut self) {
        let outcome = self.outcome;
        if !self.span.is_disabled() {
            self.span.record("replies", self.replies);
            self.span.record("failures", self.failures);
            self.span.record("outcome", outcome.label());

            match outcome {
                CallOutcome::Ok | CallOutcome::Ended => _ = self.span.record("otel.status_code", "OK"),
                // The caller has lost interest, which is how most streams end. Leave the status unset.
                CallOutcome::Dropped => {}
                _ => _ = self.span.record("otel.status_code", "ERROR").record("error.type", outcome.label()),
            }
        }

        #[cfg(feature = "metrics-0-25")]
        if let Some((metrics, started)) = &self.metrics {
            metrics.record_call_end(outcome, *started);
        }
    }
}

/// Adds the trace context to a call's metadata.
#[inline]
pub(crate) fn inject_trace_context(
    targets: &Targets,
    telemetry: Option<&CallTelemetry>,
    metadata: &mut Option<Arc<MetadataMap>>,
) {
    handling::with_metadata(|request| trace_context::copy(request, metadata));
    trace_context::copy_from_scope(metadata);

    if let Some(propagator) = targets.pool().and_then(|pool| pool.options().propagator.as_ref()) {
        let metadata = Arc::make_mut(metadata.get_or_insert_default());
        match telemetry.map(|telemetry| &telemetry.span).filter(|span| !span.is_disabled()) {
            Some(span) => propagator.inject(span, metadata),
            None => propagator.inject(&Span::current(), metadata),
        }
    }
}
