//! Drops handlers whose callers no longer wait for them, if the server asks for that.
//!
//! Only the innermost part that has started is dropped: the handler, or an interceptor that has not passed the call on. The
//! interceptors around it get an error, and finish.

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

/// Which abandoned requests of a method are dropped.
#[derive(Clone, Copy)]
pub(super) struct DropPolicy {
    is_only_for_grpc: bool,
    /// A request that will be sent again has to take effect before the one-way messages that followed it (G1). So the end of its stream
    /// does not drop it.
    outlives_stream: bool,
}

impl DropPolicy {
    /// `None` if this handler is never dropped. Nobody waits for a one-way handler, and those of gorums itself, such as a change of
    /// members, have to reach their end.
    pub(super) fn of(handler: &Handler, is_only_for_grpc: bool) -> Option<Self> {
        let is_droppable = !handler.is_one_way() && !handler.is_internal();
        is_droppable.then(|| Self { is_only_for_grpc, outlives_stream: handler.is_sent_again() })
    }

    /// The same handler, which is dropped when its request is abandoned.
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

    /// The same interceptor, which is dropped if its request is abandoned before it has called [`Next::run`].
    pub(super) fn wrap_interceptor(self, inner: Arc<dyn AnyInterceptor>) -> Arc<dyn AnyInterceptor> {
        Arc::new(Droppable { inner, policy: self })
    }

    fn applies_to(self, request: &Active) -> bool {
        !self.is_only_for_grpc || request.session.is_plain_grpc()
    }
}

/// Continues a handler that has just been polled for the first time.
async fn run_until_abandoned(mut running: Running, replier: Replier, outlives_stream: bool) {
    let mut abandoned = pin!(abandoned(&replier.request, outlives_stream));
    let mut has_just_run = true;
    let has_finished = poll_fn(|cx| {
        // In this order, a handler that awaits its cancellation gets to see it.
        let is_abandoned = abandoned.as_mut().poll(cx).is_ready();
        // A second poll at the start would let the handler go on in the task of its stream.
        if (!mem::take(&mut has_just_run) || is_abandoned) && running.poll(cx).is_ready() {
            return Poll::Ready(true);
        }
        if is_abandoned { Poll::Ready(false) } else { Poll::Pending }
    });
    if !has_finished.await {
        drop(running);
        replier.refuse(&dropped(&replier.request));
        // The handler may have given its context to another task. Interceptors hold the turn until they have answered.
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
        let (request, has_passed_on) = (call.context().request().clone(), Arc::<AtomicBool>::default());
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
                // One more poll follows, so that an interceptor that awaits its cancellation gets to see it.
                ready!(abandoned.as_mut().poll(cx));
                is_abandoned = true;
            }
        })
        .await
    }
}

/// The error in place of the reply to a request that was dropped.
fn dropped(request: &Active) -> Status {
    let reason =
        format!("the handler of {} was dropped, because its caller no longer waits", request.method());
    if request.is_expired() { Status::deadline_exceeded(reason) } else { Status::cancelled(reason) }
}

/// Resolves at the deadline, or when the caller cancels. The end of the stream counts too, unless the request `outlives_stream`.
pub(crate) async fn abandoned(request: &Arc<Active>, outlives_stream: bool) {
    request.cancellation().run_until_cancelled(request.expired()).await;
    if outlives_stream && request.session.is_closed() {
        request.expired().await;
    }
}
