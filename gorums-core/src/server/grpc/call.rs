//! Runs a plain gRPC call on a connection that the server accepted itself.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::FutureExt;
use h2::RecvStream;
use h2::server::SendResponse;
use http::request::Parts;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::server::TcpConnectInfo;

use super::body::RequestBody;
use super::cutoff::{deadline, deadline_passed, permit_revoked, until};
use super::plain::{self, PlainCall};
use super::reply::Reply;
use super::writer::Gone;
use super::{GrpcPeer, Route};
use crate::server::handler::replier::panic_text;
use crate::server::peers::origin::Origin;
use crate::server::refusal;
use crate::server::serving::Serving;

/// Runs a call until its response has been handed to the transport or the client goes away.
///
/// # Cancel safety
///
/// Dropping the future resets the stream and ends the request body.
pub(in crate::server) async fn run(
    server: Arc<Serving>,
    route: Route,
    head: Parts,
    body: RecvStream,
    respond: SendResponse<bytes::Bytes>,
    origin: Origin,
) {
    let mut reply = Reply::NotStarted(respond);
    let arrived = Instant::now();
    let deadline = deadline(&head.headers, arrived).ok().flatten();
    let has_begun = AtomicBool::new(false);

    let ended = {
        // Pinned here, so that `until` does not hold a second copy of this large future.
        let serving = pin!(serve(&server, &route, (head, body), origin, arrived, (&mut reply, &has_begun)));
        let mut serving = AssertUnwindSafe(serving).catch_unwind();
        match until(deadline, &mut serving).await {
            // Match tonic, which stops enforcing the deadline once the response has begun.
            None if has_begun.load(Relaxed) && server.options.like_tonic().is_some() => Some(serving.await),
            ended => ended,
        }
    };

    match ended {
        Some(Ok(Ok(()) | Err(Gone))) => {}
        Some(Err(panic)) => {
            tracing::error!(reason = panic_text(&*panic), "a gRPC service handler panicked");
            reply.fail(&Status::internal("the handler panicked"));
        }
        None => reply.fail_after_message(&deadline_passed()).await,
    }
}

async fn serve(
    server: &Serving,
    route: &Route,
    (mut head, body): (Parts, RecvStream),
    origin: Origin,
    arrived: Instant,
    (reply, has_begun): (&mut Reply, &AtomicBool),
) -> Result<(), Gone> {
    if matches!(route, Route::Plain(_)) {
        plain::remove_claim(&mut head.headers);
    }

    let admitted = {
        let admitting = pin!(refusal::admit(server, &head.headers, &origin, Some(head.uri.path())));
        reply.ready_unless_gone(admitting).await?
    };
    let client = match (admitted, route) {
        (Ok(client), _) => client,
        (Err(status), Route::Plain(_)) => {
            let is_paced = false;
            return reply.send(plain::refusal(status), is_paced).await;
        }
        (Err(status), Route::Hosted(_)) => {
            reply.fail(&status);
            return Ok(());
        }
    };

    let permit = client.permit.clone();
    let (body, _guard) = RequestBody::new(body);
    let body = tonic::body::Body::new(body);

    let responding = pin!(async {
        match route {
            Route::Hosted(service) => {
                head.extensions
                    .insert(GrpcPeer { address: origin.address, certificates: client.certificates });
                head.extensions.insert(TcpConnectInfo { local_addr: None, remote_addr: origin.address });
                service(http::Request::from_parts(head, body)).await
            }
            Route::Plain(services) => {
                let call = PlainCall { head: &mut head, body, origin: &origin, client, arrived };
                services.answer(server, call).await.unwrap_or_else(plain::refusal)
            }
        }
    });

    let answering = async {
        let response = reply.unless_gone(responding).await?;
        has_begun.store(true, Relaxed);
        let is_paced = server.options.like_tonic().is_some();
        reply.send(response, is_paced).await
    };

    let reason = tokio::select! {
        biased;
        reason = permit.revoked() => reason,
        answered = answering => return answered,
    };

    reply.fail(&permit_revoked(&reason));
    origin.hang_up();
    Ok(())
}
