//! Traces across processes: the context of a span travels in the metadata of requests.

use tonic::metadata::MetadataMap;
use tracing::Span;

/// Writes the context of a span into the metadata of requests, and reads it from there. Tracing systems call
/// this a propagator.
///
/// gorums uses spans of the crate [`tracing`], which have no identity outside of their process. A tracing
/// system such as OpenTelemetry gives them one, and a propagator passes it on. The guide has a propagator for
/// OpenTelemetry. Pass it to [`ConfigurationBuilder::propagator`](crate::ConfigurationBuilder::propagator) for
/// calls, and to [`TraceHandlers::propagator`](crate::TraceHandlers::propagator) for handlers.
///
/// Without a propagator, `traceparent` and `tracestate` are still passed on: the calls that a handler makes
/// have those of its request, unless they set their own.
///
/// ```
/// use gorums::{MetadataMap, Propagator};
/// use tracing::Span;
///
/// /// Logs which span of another process has called.
/// struct SpanIds;
///
/// impl Propagator for SpanIds {
///     fn inject(&self, span: &Span, metadata: &mut MetadataMap) {
///         if let Some(id) = span.id() {
///             metadata.insert("caller-span", id.into_u64().into());
///         }
///     }
///
///     fn extract(&self, metadata: &MetadataMap, span: &Span) {
///         tracing::debug!(parent: span, caller = ?metadata.get("caller-span"));
///     }
/// }
/// ```
pub trait Propagator: Send + Sync + 'static {
    /// Writes the context of `span` into the metadata of a call that is about to be sent.
    ///
    /// `span` is the span of the call. If no subscriber wants it, `span` is the one in which the call was made,
    /// or a disabled one.
    fn inject(&self, span: &Span, metadata: &mut MetadataMap);

    /// Reads the context from the metadata of a request, before its handler runs in `span`. It can make the
    /// span of the caller the parent of `span`.
    fn extract(&self, metadata: &MetadataMap, span: &Span);
}
