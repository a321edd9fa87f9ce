//! Limits how many handlers of one method run at once, across all clients.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Semaphore;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until};

use crate::codec::payload::Payload;
use crate::error::never_started;
use crate::server::context::ServerContext;
use crate::server::handler::{Handler, Start};
use crate::server::memory::HandlerMemory;
use crate::server::replier::Replier;

struct Limited {
    start: Start,
    permits: Semaphore,
    limit: usize,
}

/// The same handler, of which at most `limit` run at once. Further requests wait in the order of their arrival.
pub(super) fn limited(handler: Handler, limit: usize) -> Handler {
    handler.wrap(|_, start| {
        let permits = Semaphore::new(limit.clamp(1, Semaphore::MAX_PERMITS));
        let limited = Arc::new(Limited { start, permits, limit });
        Box::new(move |context, payload, replier, memory, cx| {
            memory.start(limited.clone().run(context, payload, replier), cx)
        })
    })
}

impl Limited {
    async fn run(self: Arc<Self>, context: ServerContext, payload: Payload, replier: Replier) {
        // Unconstrained, so that the request takes its place in the line at the first poll.
        let permit = tokio::select! {
            biased;
            permit = unconstrained(self.permits.acquire()) => permit.ok(),
            () = given_up(&context) => None,
        };
        if permit.is_none()
            || context.request().session().is_revoked()
            || context.deadline().is_some_and(|deadline| Instant::now() >= deadline)
        {
            let (method, limit) = (context.method(), self.limit);
            tracing::debug!(method, limit, "dropped a request that waited for `max_concurrent_handlers`");
            let reason = format!(
                "the request was given up while {method} had its `max_concurrent_handlers` of {limit}"
            );
            return replier.refuse_always(&never_started(reason));
        }
        let (mut request, mut running) = (Some((context, payload, replier)), None);
        poll_fn(|cx| {
            if let Some((context, payload, replier)) = request.take() {
                running = (self.start)(context, payload, replier, &mut HandlerMemory::default(), cx);
                return if running.is_some() { Poll::Pending } else { Poll::Ready(()) };
            }
            running.as_mut().map_or(Poll::Ready(()), |running| running.poll(cx))
        })
        .await;
    }
}

/// Resolves at the deadline, or when the caller cancels. The end of the stream alone is no reason to drop a request: one-way
/// messages are still handled after it.
async fn given_up(context: &ServerContext) {
    context.cancelled().await;
    if context.request().session().is_closed() {
        match context.deadline() {
            Some(deadline) => sleep_until(deadline).await,
            None => pending().await,
        }
    }
}
