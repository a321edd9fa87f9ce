//! Drops handlers whose callers no longer wait for them, if the server asks for that.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tonic::Status;

use crate::link::calls::handling::CurrentRequest;
use crate::server::handler::Handler;
use crate::server::handler::active::Active;
use crate::server::handler::memory::Running;
use crate::server::handler::replier::Replier;

/// The same handler, which is dropped when its request is abandoned. Nobody waits for a one-way handler, so it stays as it is.
pub(crate) fn dropped_when_abandoned(handler: Handler, is_only_for_grpc: bool) -> Handler {
    // The handlers of gorums itself, such as a change of members, have to reach their end.
    if handler.is_one_way() || handler.is_internal() {
        return handler;
    }
    // A request that will be sent again has to take effect before the one-way messages that followed it (G1).
    let outlives_stream = handler.is_sent_again();
    handler.wrap(|start| {
        Box::new(move |context, payload, replier, memory, cx| {
            if is_only_for_grpc && !replier.request.session.is_plain_grpc() {
                return start(context, payload, replier, memory, cx);
            }
            let running = start(context, payload, replier.clone(), memory, cx)?;
            memory.start(run_until_abandoned(running, replier, outlives_stream), cx)
        })
    })
}

/// Continues a handler that has just been polled for the first time.
async fn run_until_abandoned(mut running: Running, replier: Replier, outlives_stream: bool) {
    let request = &replier.request;
    let mut abandoned = pin!(abandoned(request, outlives_stream));
    let mut has_just_run = true;
    let has_finished = poll_fn(|cx| {
        // In this order, a handler inside interceptors is dropped before they are, and they get to see its error.
        let is_abandoned = abandoned.as_mut().poll(cx).is_ready();
        // A second poll at the start would let the handler go on in the task of its stream.
        if (!mem::take(&mut has_just_run) || is_abandoned) && running.poll(cx).is_ready() {
            return Poll::Ready(true);
        }
        if is_abandoned { Poll::Ready(false) } else { Poll::Pending }
    });
    if has_finished.await {
        return;
    }
    drop(running);
    let reason =
        format!("the handler of {} was dropped, because its caller no longer waits", request.method());
    let is_late = request.is_expired();
    replier.refuse(&if is_late { Status::deadline_exceeded(reason) } else { Status::cancelled(reason) });
    // Interceptors hold the turn until they have answered, which dropped ones never do.
    if !replier.is_intercepted {
        request.release();
    }
}

/// Resolves at the deadline, or when the caller cancels. The end of the stream counts too, unless the request `outlives_stream`.
pub(crate) async fn abandoned(request: &Arc<Active>, outlives_stream: bool) {
    request.cancellation().run_until_cancelled(request.expired()).await;
    if outlives_stream && request.session.is_closed() {
        request.expired().await;
    }
}
