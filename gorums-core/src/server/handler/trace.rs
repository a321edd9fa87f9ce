//! Tracing spans for handlers.

use std::sync::Arc;

use tonic::{Code, Status};
use tracing::{Instrument, field};

use crate::observe::Propagator;
use crate::server::handler::interceptor::{Interceptor, Next, Reply, ServerCall};

/// An interceptor that runs each handler in a span. Calls that the handler makes are children of this span.
///
/// The span has the target `gorums::handler`, the level `DEBUG`, and these fields:
///
/// - `otel.name`, `otel.kind`, `rpc.system.name`, `rpc.service` and `rpc.method`;
/// - `peer`: the calling node's id, if it has one;
/// - `network.peer.address` and `network.peer.port`;
/// - once the handler has returned, the name of its status code in `rpc.response.status_code`;
/// - `otel.status_code`, which is `ERROR` if the handler failed. In that case, `error.type` also holds the
///   code's name.
///
/// ```
/// use gorums::{Server, TraceHandlers};
///
/// let server = Server::builder().interceptor(TraceHandlers::new());
/// ```
#[derive(Clone, Default)]
pub struct TraceHandlers {
    propagator: Option<Arc<dyn Propagator>>,
}

impl TraceHandlers {
    /// Creates an interceptor whose spans have no remote parent.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes each span a child of the caller's span.
    #[must_use]
    pub fn propagator(mut self, propagator: impl Propagator) -> Self {
        self.propagator = Some(Arc::new(propagator));
        self
    }
}

impl Interceptor for TraceHandlers {
    async fn intercept(&self, call: ServerCall, next: Next) -> Result<Reply, Status> {
        let method = call.method();
        let (service, name) = method.rsplit_once('.').unwrap_or(("", method));
        let address = call.context().peer_addr();

        let span = tracing::debug_span!(
            target: "gorums::handler",
            "handler",
            otel.name = method,
            otel.kind = "server",
            rpc.system.name = "gorums",
            rpc.service = service,
            rpc.method = name,
            peer = call.context().peer_id().map(crate::NodeId::get),
            network.peer.address = address.map(|address| field::display(address.ip())),
            network.peer.port = address.map(|address| address.port()),
            rpc.response.status_code = field::Empty,
            "error.type" = field::Empty,
            otel.status_code = field::Empty,
        );
        if span.is_disabled() {
            return next.run(call).await;
        }

        if let Some(propagator) = &self.propagator {
            propagator.extract(call.metadata(), &span);
        }

        let result = next.run(call).instrument(span.clone()).await;

        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        span.record("otel.status_code", if result.is_ok() { "OK" } else { "ERROR" });
        span.record("rpc.response.status_code", code_name(code));
        if result.is_err() {
            span.record("error.type", code_name(code));
        }

        result
    }
}

impl_debug! { TraceHandlers, |handlers| propagates = handlers.propagator.is_some() }

/// Returns a code's name, as given in the gRPC specification.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
