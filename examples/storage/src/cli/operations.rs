//! Latency and error metrics for the calls that a node serves.

use std::time::Instant;

use gorums::{Code, Interceptor, Next, ServerCall, Status};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use storage::Store;
use storage::proto::key_value_server::KeyValue;
use storage::proto::{DeleteRequest, GetReply, GetRequest, PutRequest, ScanReply, ScanRequest};
use tonic::{Request, Response};

type Labels<const N: usize> = [(&'static str, String); N];

/// Records call latencies and errors per method. Clones share the same metrics.
#[derive(Clone, Debug)]
pub(crate) struct Operations {
    seconds: Family<Labels<1>, Histogram, fn() -> Histogram>,
    errors: Family<Labels<2>, Counter>,
}

impl Default for Operations {
    fn default() -> Self {
        Self { seconds: Family::new_with_constructor(latency_histogram), errors: Family::default() }
    }
}

impl Operations {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("call_seconds", "Time that this node spent handling calls", self.seconds.clone());
        registry.register("call_errors", "Calls that failed at this node", self.errors.clone());
    }

    /// Returns an interceptor that measures the `Registers` calls that this node handles.
    pub(crate) fn interceptor(&self) -> impl Interceptor + use<> {
        let operations = self.clone();
        move |call: ServerCall, next: Next| {
            let method = call.method().strip_prefix("storage.Registers.");
            let measured = method.map(|method| (operations.clone(), method));
            async move {
                match measured {
                    Some((operations, method)) => operations.measure(method, next.run(call)).await,
                    None => next.run(call).await,
                }
            }
        }
    }

    async fn measure<T>(
        &self,
        method: &str,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let started = Instant::now();
        let result = call.await;
        self.record(method, started, result.as_ref().err().map(Status::code));
        result
    }

    fn record(&self, method: &str, started: Instant, error: Option<Code>) {
        let method = || ("method", method.to_owned());
        self.seconds.get_or_create(&[method()]).observe(started.elapsed().as_secs_f64());
        if let Some(code) = error {
            self.errors.get_or_create(&[method(), ("code", format!("{code:?}"))]).inc();
        }
    }
}

/// Creates a histogram with buckets from 250 µs to 8 s, as in the Raft example.
pub(crate) fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_25, 2.0, 16))
}

/// Measures the end-to-end operations that this node performs on behalf of plain gRPC clients.
pub(crate) struct MeasuredStore {
    pub(crate) store: Store,
    pub(crate) operations: Operations,
}

#[tonic::async_trait]
impl KeyValue for MeasuredStore {
    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetReply>, Status> {
        self.operations.measure("Get", KeyValue::get(&self.store, request)).await
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<()>, Status> {
        self.operations.measure("Put", KeyValue::put(&self.store, request)).await
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<()>, Status> {
        self.operations.measure("Delete", KeyValue::delete(&self.store, request)).await
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Result<Response<ScanReply>, Status> {
        self.operations.measure("Scan", KeyValue::scan(&self.store, request)).await
    }
}
