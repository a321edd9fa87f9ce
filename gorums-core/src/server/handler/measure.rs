//! Metrics for handlers.

use std::sync::{Arc, OnceLock};

use dashmap::DashMap;
use metrics::{Counter, Histogram, counter, histogram};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::observe::metrics::{describe, sampled_start};
use crate::server::handler::Handler;
use crate::server::handler::interceptor::{Interceptor, Next, Reply, ServerCall};
use crate::server::handler::memory::Running;

/// The number of gRPC status codes.
const CODES: usize = Code::Unauthenticated as usize + 1;

/// An interceptor that measures handlers: `gorums_server_requests_total` counts requests by method and status
/// code, and `gorums_server_handler_duration_seconds` records how long they take.
///
/// [`ServerBuilder::metrics`](crate::ServerBuilder::metrics) adds it, together with the server's gauges. Add
/// it yourself for the services that a client offers to its servers, and for a local node's services:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use gorums::{Configuration, MeasureHandlers, Methods};
///
/// let services = Methods::new().interceptor(MeasureHandlers::new("client"));
/// let configuration =
///     Configuration::builder().nodes(["10.0.0.1:8080"]).serve_callbacks(services).connect_lazy()?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct MeasureHandlers {
    name: Arc<str>,
    methods: DashMap<&'static str, Arc<HandlerMetrics>, foldhash::fast::RandomState>,
}

#[derive(Debug)]
struct HandlerMetrics {
    server: Arc<str>,
    method: &'static str,
    requests: [OnceLock<Counter>; CODES],
    duration: OnceLock<Histogram>,
}

impl MeasureHandlers {
    /// Measures handlers, with `name` as the `server` label.
    pub fn new(name: impl Into<String>) -> Self {
        describe();
        Self { name: name.into().into(), methods: DashMap::default() }
    }

    fn method(&self, method: &'static str) -> Arc<HandlerMetrics> {
        if let Some(known) = self.methods.get(method) {
            return known.clone();
        }

        let make = || HandlerMetrics {
            server: self.name.clone(),
            method,
            requests: [const { OnceLock::new() }; CODES],
            duration: OnceLock::new(),
        };
        self.methods.entry(method).or_insert_with(|| Arc::new(make())).clone()
    }

    /// Measures a handler directly when there are no other interceptors. This avoids the allocation and the
    /// reply copy that an interceptor chain requires.
    pub(crate) fn around(&self, handler: Handler) -> Handler {
        let metrics = self.method(handler.name());
        handler.wrap(|start| {
            Box::new(move |context, payload, replier, memory, cx| {
                let request = replier.request.clone();
                let started = sampled_start();
                let Some(running) = start(context, payload, replier, memory, cx) else {
                    metrics.ended(request.code(), started);
                    return None;
                };

                let metrics = metrics.clone();
                Some(Running::new(async move {
                    running.await;
                    metrics.ended(request.code(), started);
                }))
            })
        })
    }
}

impl HandlerMetrics {
    fn ended(&self, code: Code, started: Option<Instant>) {
        let duration = self.duration.get_or_init(|| {
            histogram!(
                "gorums_server_handler_duration_seconds",
                "server" => self.server.clone(), "method" => self.method
            )
        });
        if let Some(started) = started {
            duration.record(started.elapsed());
        }

        let requests = self.requests[code as usize].get_or_init(|| {
            counter!(
                "gorums_server_requests_total",
                "server" => self.server.clone(), "method" => self.method, "code" => format!("{code:?}")
            )
        });
        requests.increment(1);
    }
}

impl Interceptor for MeasureHandlers {
    async fn intercept(&self, call: ServerCall, next: Next) -> Result<Reply, Status> {
        let metrics = self.method(call.method());
        let started = sampled_start();
        let max_len = call.context().request().max_reply_len();

        let result = next.run(call).await;
        let code = match &result {
            // An oversized reply is rejected later, after the interceptors have returned.
            Ok(reply) if reply.len() > max_len => Code::Internal,
            Ok(_) => Code::Ok,
            Err(status) => status.code(),
        };

        metrics.ended(code, started);
        result
    }
}
