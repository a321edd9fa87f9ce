//! Spans, traces across processes, metrics, and the snapshot of a configuration.

mod drop_log;
mod gone;
mod lag;
mod measured;
mod otel;
mod passed_on;
mod snapshot;
mod spans;

use std::sync::{Arc, OnceLock};

use crate::common::{ECHO, OnConfiguration, ServiceFn, Text, answering, servers};
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, Server, ServerBuilder};

/// A service that asks other nodes, if there are any, and answers with the `traceparent` that came with the request at
/// the end of the line.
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

/// Two nodes in memory, and the nodes that the first one asks, once they are set.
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
