//! Interceptors that users can add to nodes with `--interceptors`.

use std::time::{Duration, Instant};

use clap::ValueEnum;
use gorums::{Next, Reply, ServerBuilder, ServerCall, Status};

use crate::cli::demo::proto::{ReadRequest, WriteRequest};

/// How long `delayed` waits.
const DELAY: Duration = Duration::from_millis(100);
/// The metadata key that the `metadata` interceptor adds.
const MARK: &str = "intercepted-by";

/// An interceptor that can be selected on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Interceptor {
    /// Log each request: its method, sender, metadata, duration and result.
    Logging,
    /// Reject requests for the key `foo`.
    Nofoo,
    /// Add metadata to each request.
    Metadata,
    /// Delay each request by 100 ms, which also holds up later requests from the same client.
    Delayed,
}

/// Wraps a server's handlers in `interceptors`, with the first one outermost.
pub(crate) fn add(server: ServerBuilder, interceptors: &[Interceptor]) -> ServerBuilder {
    interceptors.iter().fold(server, |server, interceptor| match interceptor {
        Interceptor::Logging => server.interceptor(logging),
        Interceptor::Nofoo => server.interceptor(nofoo),
        Interceptor::Metadata => server.interceptor(metadata),
        Interceptor::Delayed => server.interceptor(delayed),
    })
}

async fn logging(call: ServerCall, next: Next) -> Result<Reply, Status> {
    let method = call.method();
    let from = call.context().peer_addr().map_or_else(|| "this process".to_owned(), |from| from.to_string());
    let mark = call.metadata().get(MARK).and_then(|mark| mark.to_str().ok()).map(|mark| format!(" [{mark}]"));

    let started = Instant::now();
    let result = next.run(call).await;

    let outcome = match &result {
        Ok(_) => "ok".to_owned(),
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    };
    let mark = mark.unwrap_or_default();
    let took = started.elapsed();
    tracing::info!("{method} from {from}{mark}: {outcome}, {took:.1?}");
    result
}

async fn nofoo(call: ServerCall, next: Next) -> Result<Reply, Status> {
    let key = if call.is::<ReadRequest>() {
        call.message::<ReadRequest>()?.key
    } else if call.is::<WriteRequest>() {
        call.message::<WriteRequest>()?.key
    } else {
        String::new()
    };
    if key == "foo" {
        return Err(Status::permission_denied("the `nofoo` interceptor rejects requests for the key `foo`"));
    }
    next.run(call).await
}

async fn metadata(mut call: ServerCall, next: Next) -> Result<Reply, Status> {
    let name = "metadata".parse().map_err(|_| Status::internal("the metadata is not valid"))?;
    call.metadata_mut().insert(MARK, name);
    next.run(call).await
}

async fn delayed(call: ServerCall, next: Next) -> Result<Reply, Status> {
    tokio::time::sleep(DELAY).await;
    next.run(call).await
}
