//! Drops handlers whose callers have stopped waiting, if the server enables `drop_abandoned_handlers`.
//!
//! Only the innermost running layer is dropped: either the handler, or an interceptor that has not yet called
//! `next.run`. The enclosing interceptors receive an error and run to completion.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Poll, ready};

use tonic::Status;

use crate::link::handling::CurrentRequest;
use crate::server::handler::Handler;
use crate::server::handler::active::Active;
use crate::server::handler::interceptor::chain::AnyInterceptor;
use crate::server::handler::interceptor::{Interceptor, Next, Reply, ServerCall};
use crate::server::handler::memory::Running;
use crate::server::handler::replier::Replier;

/// Decides which of a method's abandoned requests are dropped.
#[derive(Clone, Copy)]
pub(super) struct DropPolicy {
    is_only_for_grpc: bool,
    /// Whether requests survive the end of their stream. A request that will be resent must take effect
    /// before the one-way messages that followed it (G1).
    outlives_stream: bool,
}

impl DropPolicy {
    /// Returns the policy for `handler`, or `None` if it is never dropped. One-way handlers have no waiting
    /// caller, and internal handlers, such as membership changes, must run to completion.
    pub(super) fn of(handler: &Handler, is_only_for_grpc: bool) -> Option<Self> {
        let is_droppable = !handler.is_one_way() && !handler.is_internal();
        is_droppable.then(|| Self { is_only_for_grpc, outlives_stream: handler.is_resent() })
    }

    /// Wraps a handler so that it is dropped when its request is abandoned.
    pub(super) fn wrap_handler(self, handler: Handler) -> Handler {
        handler.wrap(|start| {
            Box::new(move |context, payload, replier, memory, cx| {
                if !self.applies_to(&replier.request) {
                    return start(context, payload, replier, memory, cx);
                }
                let running = start(context, payload, replier.clone(), memory, cx)?;
                memory.start(run_until_abandoned(running, replier, self.outlives_stream), cx)
            })
        })
    }

    /// Wraps an interceptor so that it is dropped if its request is abandoned before it calls [`Next::run`].
    pub(super) fn wrap_interceptor(self, inner: Arc<dyn AnyInterceptor>) -> Arc<dyn AnyInterceptor> {
        Arc::new(Droppable { inner, policy: self })
    }

    fn applies_to(self, request: &Active) -> bool {
        !self.is_only_for_grpc || request.session.is_plain_grpc()
    }
}

/// Drives a handler that has just had its first poll, until it finishes or its request is abandoned.
async fn run_until_abandoned(mut running: Running, replier: Replier, outlives_stream: bool) {
    let mut abandoned = pin!(abandoned(&replier.request, outlives_stream));
    let mut has_just_run = true;
    let has_finished = poll_fn(|cx| {
        // Check for abandonment first, so that a handler that awaits its cancellation is polled once more and
        // can observe it.
        let is_abandoned = abandoned.as_mut().poll(cx).is_ready();
        // Do not poll the handler again right after its first poll, because it would then continue in the
        // stream's task instead of a worker task.
        let should_poll = !mem::take(&mut has_just_run) || is_abandoned;
        if should_poll && running.poll(cx).is_ready() {
            return Poll::Ready(true);
        }
        if is_abandoned { Poll::Ready(false) } else { Poll::Pending }
    });

    if !has_finished.await {
        drop(running);
        replier.refuse(&dropped(&replier.request));
        // Release the turn explicitly, because the handler may have moved its context to another task. If
        // there are interceptors, they hold the turn until they have replied.
        if !replier.is_intercepted {
            replier.request.release();
        }
    }
}

struct Droppable {
    inner: Arc<dyn AnyInterceptor>,
    policy: DropPolicy,
}

impl Interceptor for Droppable {
    async fn intercept(&self, call: ServerCall, mut next: Next) -> Result<Reply, Status> {
        if !self.policy.applies_to(call.context().request()) {
            return self.inner.intercept_boxed(call, next).await;
        }

        let request = call.context().request().clone();
        let has_passed_on = Arc::<AtomicBool>::default();
        next.was_run = Some(has_passed_on.clone());
        let mut intercepting = self.inner.intercept_boxed(call, next);

        let mut abandoned = pin!(abandoned(&request, self.policy.outlives_stream));
        let mut is_abandoned = false;
        poll_fn(|cx| {
            loop {
                let polled = intercepting.as_mut().poll(cx);
                if polled.is_ready() || has_passed_on.load(Relaxed) {
                    return polled;
                } else if is_abandoned {
                    return Poll::Ready(Err(dropped(&request)));
                }

                // Once the request is abandoned, poll the interceptor one more time, so that it can observe
                // the cancellation if it is waiting for one.
                ready!(abandoned.as_mut().poll(cx));
                is_abandoned = true;
            }
        })
        .await
    }
}

/// Returns the error that is sent when a request's handler is dropped.
fn dropped(request: &Active) -> Status {
    let reason =
        format!("the handler of {} was dropped, because its caller is no longer waiting", request.method());
    if request.is_expired() { Status::deadline_exceeded(reason) } else { Status::cancelled(reason) }
}

/// Resolves when the deadline passes or the caller cancels. Also resolves when the stream ends, unless
/// `outlives_stream` is set.
pub(crate) async fn abandoned(request: &Arc<Active>, outlives_stream: bool) {
    request.cancellation().run_until_cancelled(request.expired()).await;
    if outlives_stream && request.session.is_closed() {
        request.expired().await;
    }
}
