//! Spans, distributed traces, metrics, and configuration snapshots.

mod drop_log;
mod lag;
mod metrics_cleanup;
mod otel;
mod propagation;
mod recorded_metrics;
mod snapshot;
mod spans;

use std::sync::{Arc, OnceLock};

use crate::common::{ECHO, OnConfiguration, ServiceFn, Text, answering, servers};
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, Server, ServerBuilder};

/// Returns a service that forwards each request to `next`, if that is set. The last node in the chain replies
/// with the `traceparent` that it received.
fn relaying(next: Arc<OnceLock<Configuration>>) -> ServiceFn {
    answering(&ECHO, next, |next, ctx, request| async move {
        if let Some(next) = next.get() {
            ctx.release();
            return Ok(next.quorum_call(&ECHO, request).all().await?);
        }

        let trace = ctx.metadata().get("traceparent").map(|value| value.to_str().unwrap().to_owned());
        Ok(Text { text: trace.unwrap_or_default(), number: request.number })
    })
}

/// Starts two in-memory nodes. Returns their cluster, and a cell for the configuration that node 1 forwards
/// to.
async fn relay(
    server: impl Fn() -> ServerBuilder + Send + Sync + 'static,
) -> (Cluster, Arc<OnceLock<Configuration>>) {
    let next = Arc::new(OnceLock::new());
    let services = [next.clone(), Arc::default()].map(relaying);
    (Cluster::in_memory(2, servers(server, &services)).await, next)
}

fn plain() -> ServerBuilder {
    Server::builder()
}
