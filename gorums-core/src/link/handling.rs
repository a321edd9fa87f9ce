//! The context that calls inherit from the handler that makes them, such as its deadline and cancellation
//! (guarantee G8).
//!
//! This context is available only in the handler's own task, while the handler is running. Work that a
//! handler passes to another task inherits nothing.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::error::Source;
use crate::link::channel::Channel;
use crate::link::trace_context;

thread_local! {
    /// The request whose handler is currently running on this thread. A Tokio task-local would also work, but
    /// costs five times as much.
    static CURRENT: RefCell<Option<Arc<dyn CurrentRequest>>> = const { RefCell::new(None) };
}

/// The request that a running handler is serving, as seen by the calls that the handler makes.
pub(crate) trait CurrentRequest: Send + Sync {
    #[cfg(feature = "testing")]
    fn id(&self) -> crate::probe::RequestId;

    fn method(&self) -> &'static str;

    fn is_one_way(&self) -> bool;

    fn deadline(&self) -> Option<Instant>;

    /// Returns a token that is cancelled when the request's caller stops waiting for it.
    fn cancellation(&self) -> CancellationToken;

    /// Returns the request's metadata, if it has any.
    fn metadata(&self) -> Option<MetadataMap>;

    /// Returns the channel back to the request's sender.
    fn channel(&self) -> &Arc<Channel>;

    /// Returns whether the request holds the turn, which prevents the sender's other requests from starting.
    fn holds_turn(&self) -> bool;

    /// Records that the handler has started waiting for a nested call.
    fn on_nested_call_start(&self);

    /// Records that the handler has stopped waiting for a nested call.
    fn on_nested_call_end(&self);
}

/// The likely cause of a failed nested call: its handler had not released its turn, which blocks further
/// requests from the same node.
#[derive(Debug, thiserror::Error)]
#[error(
    "the handler of {method} is waiting for another request from the same caller, which cannot start until \
     the handler returns: call `ctx.release()` first"
)]
struct TurnHeld {
    method: &'static str,
}

/// Runs `work`, with `request` as the thread's current request during each poll.
async fn scope<T>(request: Arc<dyn CurrentRequest>, mut work: BoxFuture<'static, T>) -> T {
    let mut request = Some(request);
    poll_fn(|cx| {
        let _guard = CurrentRequestGuard::new(&mut request);
        work.as_mut().poll(cx)
    })
    .await
}

/// Calls `run` with `request` as the thread's current request.
#[inline(always)]
pub(crate) fn run_with_current_request<T>(
    request: &Arc<impl CurrentRequest + 'static>,
    run: impl FnOnce() -> T,
) -> T {
    let mut request: Option<Arc<dyn CurrentRequest>> = Some(request.clone());
    let _guard = CurrentRequestGuard::new(&mut request);
    run()
}

/// Sets this thread's current request, and restores the previous one when dropped, even if the handler
/// panics.
struct CurrentRequestGuard<'a>(&'a mut Option<Arc<dyn CurrentRequest>>);

impl<'a> CurrentRequestGuard<'a> {
    #[inline(always)]
    fn new(request: &'a mut Option<Arc<dyn CurrentRequest>>) -> Self {
        let mut guard = Self(request);
        guard.swap_with_thread_local();
        guard
    }

    #[inline(always)]
    fn swap_with_thread_local(&mut self) {
        let _ = CURRENT.try_with(|current| std::mem::swap(&mut *current.borrow_mut(), self.0));
    }
}

impl Drop for CurrentRequestGuard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.swap_with_thread_local();
    }
}

fn with_current_request<T>(read: impl FnOnce(&Arc<dyn CurrentRequest>) -> Option<T>) -> Option<T> {
    CURRENT.try_with(|current| current.borrow().as_ref().and_then(read)).ok().flatten()
}

/// Returns whether a handler is running on this thread.
pub(crate) fn is_in_handler() -> bool {
    with_current_request(|_| Some(())).is_some()
}

/// Returns the id of the request whose handler is running on this thread, if any.
#[cfg(feature = "testing")]
pub(crate) fn current_request_id() -> Option<crate::probe::RequestId> {
    with_current_request(|current| Some(current.id()))
}

/// The deadline and cancellation that a call inherits from the handler that makes it.
pub(crate) struct InheritedContext {
    /// The time at which the handler's caller stops waiting.
    pub(crate) deadline: Option<Instant>,
    /// Cancelled when the handler's caller stops waiting.
    pub(crate) cancellation: Option<CancellationToken>,
    pub(crate) nested_call_guard: NestedCallGuard,
}

/// Returns the deadline and cancellation that a call inherits from the current handler, if there is one. They
/// apply only if `ends_with_handler` is set and the handler's request is not one-way.
#[inline]
pub(crate) fn inherit_from_handler(ends_with_handler: bool) -> Option<InheritedContext> {
    with_current_request(|current| {
        let ends_with_caller = ends_with_handler && !current.is_one_way();
        Some(InheritedContext {
            deadline: current.deadline().filter(|_| ends_with_caller),
            cancellation: ends_with_caller.then(|| current.cancellation()),
            nested_call_guard: NestedCallGuard::new(current.clone()),
        })
    })
}

/// Marks a handler as waiting for a nested call, so that it does not count towards its node's handler limit.
/// Otherwise, handlers that call one another's nodes could exhaust every limit and deadlock.
pub(crate) struct NestedCallGuard(Arc<dyn CurrentRequest>);

impl NestedCallGuard {
    pub(crate) fn new(handler: Arc<dyn CurrentRequest>) -> Self {
        handler.on_nested_call_start();
        Self(handler)
    }

    /// Returns whether this guard belongs to the handler that is running on this thread.
    pub(crate) fn is_current_handler(&self) -> bool {
        with_current_request(|current| Some(Arc::ptr_eq(current, &self.0))).unwrap_or(false)
    }
}

impl Drop for NestedCallGuard {
    fn drop(&mut self) {
        self.0.on_nested_call_end();
    }
}

/// Returns the time at which a successful call must stop waiting for nodes that it does not need. The limit
/// is halfway to the current handler's deadline, so that the handler can still reply in time. Returns `None`
/// unless the handler's caller is waiting with a deadline.
pub(crate) fn limit_for_optional_wait() -> Option<Instant> {
    let deadline = with_current_request(|current| current.deadline().filter(|_| !current.is_one_way()))?;
    Some(deadline - (deadline - Instant::now()) / 2)
}

/// Calls `read` with the metadata of the current handler's request, if there is any.
#[inline]
pub(crate) fn with_metadata(read: impl FnOnce(&MetadataMap)) {
    if let Some(metadata) = with_current_request(|current| current.metadata()) {
        read(&metadata);
    }
}

/// Detects a possible deadlock: the current handler was called by its own process, and still holds its turn.
/// If so, returns the local channel and the error to report.
#[inline]
pub(crate) fn possible_self_deadlock() -> Option<(Arc<Channel>, Status)> {
    with_current_request(|current| {
        let holds_local_turn = current.channel().is_local() && current.holds_turn();
        holds_local_turn.then(|| {
            let status = Status::internal(TurnHeld { method: current.method() }.to_string());
            (current.channel().clone(), status)
        })
    })
}

/// Returns a likely cause of a timeout: either the calling handler still holds the turn on this channel, or
/// the node has reported that one of its limits is delaying requests.
pub(crate) fn likely_timeout_cause(channel: &Arc<Channel>) -> Option<Source> {
    with_current_request(|current| {
        let holds_turn = Arc::ptr_eq(current.channel(), channel) && current.holds_turn();
        holds_turn.then(|| Arc::new(TurnHeld { method: current.method() }) as Source)
    })
    .or_else(|| channel.reported_delay_cause())
}

/// Creates a future that may outlive the current handler. Calls in the future keep the handler's trace, but
/// are not cancelled with the handler's request.
pub(crate) fn detach_from_handler<T: 'static>(
    make_future: impl FnOnce() -> BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    let Some(request) = with_current_request(|current| Some(Arc::new(DetachedRequest(current.clone()))))
    else {
        return trace_context::in_current_scope(make_future());
    };

    let work = run_with_current_request(&request, make_future);
    Box::pin(scope(request, work))
}

struct DetachedRequest(Arc<dyn CurrentRequest>);

impl CurrentRequest for DetachedRequest {
    #[cfg(feature = "testing")]
    fn id(&self) -> crate::probe::RequestId {
        self.0.id()
    }

    fn method(&self) -> &'static str {
        self.0.method()
    }

    fn is_one_way(&self) -> bool {
        self.0.is_one_way()
    }

    fn deadline(&self) -> Option<Instant> {
        self.0.deadline()
    }

    fn cancellation(&self) -> CancellationToken {
        CancellationToken::new()
    }

    fn metadata(&self) -> Option<MetadataMap> {
        self.0.metadata()
    }

    fn channel(&self) -> &Arc<Channel> {
        self.0.channel()
    }

    // Always false: the handler can return and release its turn without waiting for detached work.
    fn holds_turn(&self) -> bool {
        false
    }

    fn on_nested_call_start(&self) {}

    fn on_nested_call_end(&self) {}
}
