//! One call of an ordinary gRPC service.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use h2::RecvStream;
use h2::server::SendResponse;
use http::request::Parts;
use tokio::time::timeout;
use tonic::Status;

use super::body::RequestBody;
use super::reply::{Gone, Reply};
use super::{GrpcPeer, Route};
use crate::server::Serving;
use crate::server::handler::replier::panic_text;
use crate::server::peers::origin::Origin;
use crate::server::peers::refusal::{self, Admitted};
use crate::wire;

/// Runs a call until the response has been handed over or the client has gone.
///
/// # Cancel safety
///
/// Dropping it resets the stream, and ends the body of the request.
pub(in crate::server) async fn run(
    server: Arc<Serving>,
    route: Route,
    head: Parts,
    body: RecvStream,
    respond: SendResponse<bytes::Bytes>,
    origin: Origin,
) {
    let (mut reply, limit) = (Reply::Awaited(respond), limit(&head));
    let serving = AssertUnwindSafe(serve(&server, &route, (head, body), origin, &mut reply)).catch_unwind();
    match within(limit, serving).await {
        Some(Ok(Ok(()) | Err(Gone))) => {}
        Some(Err(panic)) => {
            tracing::error!(reason = panic_text(&*panic), "a handler of a gRPC service panicked");
            reply.fail(&Status::internal("the handler panicked"));
        }
        None => reply.fail(&Status::deadline_exceeded("the deadline has passed at the server")),
    }
}

async fn serve(
    server: &Serving,
    route: &Route,
    (mut head, body): (Parts, RecvStream),
    origin: Origin,
    reply: &mut Reply,
) -> Result<(), Gone> {
    let admitting = refusal::admit(server, &head.headers, &origin, Some(head.uri.path()));
    let admitted = reply.unless_gone(admitting).await?;
    let Ok(Admitted { certificates, permit, .. }) = admitted.inspect_err(|status| reply.fail(status)) else {
        return Ok(());
    };
    head.extensions.insert(GrpcPeer { address: origin.address, certificates });
    let (body, _guard) = RequestBody::new(body);
    let request = http::Request::from_parts(head, tonic::body::Body::new(body));
    let answering = async {
        let response = reply.unless_gone(route(request)).await?;
        reply.send(response).await
    };
    let reason = tokio::select! {
        biased;
        reason = permit.revoked() => reason,
        answered = answering => return answered,
    };
    // The handler may have run, so the code must not be that of a refusal.
    reply.fail(&Status::cancelled(reason.message()));
    origin.hang_up();
    Ok(())
}

/// How long the client waits.
fn limit(head: &Parts) -> Option<Duration> {
    wire::parse_timeout(head.headers.get(wire::TIMEOUT)?.as_bytes())
}

async fn within<T>(limit: Option<Duration>, what: impl Future<Output = T>) -> Option<T> {
    match limit {
        Some(limit) => timeout(limit, what).await.ok(),
        None => Some(what.await),
    }
}
