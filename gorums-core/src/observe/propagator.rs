//! Distributed tracing: carries a span's context to other processes in request metadata.

use tonic::metadata::MetadataMap;
use tracing::Span;

/// Propagates trace context by injecting a span's context into request metadata and extracting it on the
/// server.
///
/// gorums uses [`tracing`] spans, which have no identity outside their process. A tracing system such as
/// OpenTelemetry gives them one, and a propagator transmits it. Pass the propagator to
/// [`ConfigurationBuilder::propagator`](crate::ConfigurationBuilder::propagator) for calls, and to
/// [`TraceHandlers::propagator`](crate::TraceHandlers::propagator) for handlers.
///
/// Without a propagator, `traceparent` and `tracestate` are still forwarded: a handler's calls inherit them
/// from its request unless they set their own.
///
/// Work that you pass to [`detach`](crate::ServerContext::detach) inherits these entries too. It also runs in
/// the current span, which stays open until the work ends. A task that you start with `tokio::spawn` inherits
/// neither.
///
/// Calls on a server's `peers()` and `clients()` have no propagator, because the server creates those
/// configurations. Inside a handler, such a call forwards the request's trace context unchanged, so it stays
/// in the trace, but the remote handler appears as a sibling of the local one. Elsewhere, the call carries no
/// context, unless you call [`inject`](Self::inject) yourself and pass the result as call metadata.
///
/// ```
/// use gorums::{MetadataMap, Propagator};
/// use tracing::Span;
///
/// /// Logs the remote span that made the call.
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
///
/// # OpenTelemetry
///
/// This propagator uses `opentelemetry` and `opentelemetry_sdk` 0.32, and `tracing-opentelemetry` 0.33:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use gorums::{MetadataMap, Next, Propagator, Reply, ServerCall};
/// use opentelemetry::Context;
/// use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
/// use opentelemetry::trace::{FutureExt, TraceContextExt};
/// use opentelemetry_sdk::propagation::TraceContextPropagator;
/// use tracing_opentelemetry::OpenTelemetrySpanExt;
///
/// struct Entries<'a>(&'a MetadataMap);
/// struct EntriesMut<'a>(&'a mut MetadataMap);
///
/// impl Extractor for Entries<'_> {
///     fn get(&self, key: &str) -> Option<&str> {
///         self.0.get(key)?.to_str().ok()
///     }
///
///     fn keys(&self) -> Vec<&str> {
///         Vec::new() // keys are looked up by name
///     }
/// }
///
/// impl Injector for EntriesMut<'_> {
///     fn set(&mut self, key: &str, value: String) {
///         let key = tonic::metadata::AsciiMetadataKey::from_bytes(key.as_bytes());
///         if let (Ok(key), Ok(value)) = (key, value.parse()) {
///             self.0.insert(key, value);
///         }
///     }
/// }
///
/// #[derive(Default)]
/// struct OpenTelemetry(TraceContextPropagator);
///
/// impl Propagator for OpenTelemetry {
///     fn inject(&self, span: &tracing::Span, metadata: &mut MetadataMap) {
///         // The span has no context if only another layer, such as the log, has enabled it.
///         let context = span.context();
///         let context = if context.has_active_span() { context } else { Context::current() };
///         self.0.inject_context(&context, &mut EntriesMut(metadata));
///     }
///
///     fn extract(&self, metadata: &MetadataMap, span: &tracing::Span) {
///         // Fails without an OpenTelemetry subscriber, in which case no parent is needed.
///         let _ = span.set_parent(self.0.extract(&Entries(metadata)));
///     }
/// }
///
/// // Keeps your handlers' own spans in the caller's trace, even if gorums spans are not exported.
/// async fn join_trace(call: ServerCall, next: Next) -> Result<Reply, gorums::Status> {
///     let context = TraceContextPropagator::new().extract(&Entries(call.metadata()));
///     next.run(call).with_context(context).await
/// }
///
/// use gorums::{Configuration, Server, TraceHandlers};
///
/// let configuration = Configuration::builder()
///     .nodes(["10.0.0.1:8080", "10.0.0.2:8080"])
///     .propagator(OpenTelemetry::default())
///     .connect_lazy()?;
/// let server = Server::builder()
///     .interceptor(join_trace)
///     .interceptor(TraceHandlers::new().propagator(OpenTelemetry::default()));
/// # let _ = (configuration, server);
/// # Ok(()) }
/// ```
///
/// This setup relies on the OpenTelemetry layer's context activation, which is on by default. If that layer
/// filters out gorums spans, create the spans for [detached](crate::ServerContext::detach) work in the
/// handler, and attach them with `instrument`.
///
/// To export the call and handler spans themselves, enable `gorums=debug` for the OpenTelemetry layer.
pub trait Propagator: Send + Sync + 'static {
    /// Writes the context of `span` into the metadata of a call that is about to be sent.
    ///
    /// `span` is the call's span. If no subscriber enables that span, it is the caller's current span, or a
    /// disabled one.
    fn inject(&self, span: &Span, metadata: &mut MetadataMap);

    /// Reads the context from a request's metadata before its handler runs in `span`. It can make the
    /// caller's span the parent of `span`.
    fn extract(&self, metadata: &MetadataMap, span: &Span);
}
