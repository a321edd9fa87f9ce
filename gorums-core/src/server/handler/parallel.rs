//! Starts the handlers of `parallel` methods outside the task of their stream.
//!
//! A stream polls each handler once in its own task, and passes it to another task if it has to wait. This layer makes that first poll
//! do nothing. It is the outermost one, so interceptors and the decoding of the request run in the other task, too.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::Poll;

use crate::codec::payload::Payload;
use crate::error::never_started;
use crate::server::handler::active::Active;
use crate::server::handler::context::ServerContext;
use crate::server::handler::replier::Replier;
use crate::server::handler::start::run_inner;
use crate::server::handler::{Handler, Start};

/// The same handler, which starts in a task of its own if its method is `parallel`.
pub(super) fn detach_if_parallel(handler: Handler) -> Handler {
    if !handler.facts.parallel {
        return handler;
    }
    handler.wrap(|start| {
        let start = Arc::new(start);
        Box::new(move |context, payload, replier, memory, cx| {
            memory.start(run(start.clone(), context, payload, replier), cx)
        })
    })
}

async fn run(start: Arc<Start>, context: ServerContext, payload: Payload, replier: Replier) {
    // Tokio's `yield_now` would hold the wake-up back until this thread runs out of work, while other threads may be idle.
    let mut is_first_poll = true;
    poll_fn(|cx| {
        if mem::take(&mut is_first_poll) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    })
    .await;
    let request = context.request().clone();
    if is_unwanted(&request) {
        let reason = "the request was given up while it waited for a free thread of the node";
        return replier.refuse_always(&never_started(reason.to_owned()));
    }
    run_inner(&start, &request, (context, payload, replier)).await;
}

/// Whether the request would be dropped if it still waited for its turn. On a busy node, the wait for a thread can be as long.
fn is_unwanted(request: &Active) -> bool {
    request.is_expired() || request.is_cancelled() || request.session.is_revoked()
}
