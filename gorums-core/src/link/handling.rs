//! What the calls of a handler inherit from the request that it handles (G8).
//!
//! Only the task of the handler has this information, while it runs. Work that a handler hands to another task inherits
//! nothing.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::error::Source;
use crate::link::channel::Channel;

thread_local! {
    /// The request whose handler runs on this thread at the moment. Tokio's task-locals would do, at five times the cost.
    static CURRENT: RefCell<Option<Arc<dyn Handled>>> = const { RefCell::new(None) };
}

/// A request that is handled.
pub(crate) trait Handled: Send + Sync {
    fn method(&self) -> &'static str;

    fn is_one_way(&self) -> bool;

    fn deadline(&self) -> Option<Instant>;

    /// Cancelled when the caller has gone.
    fn cancellation(&self) -> CancellationToken;

    /// Its metadata, if it has any.
    fn metadata(&self) -> Option<MetadataMap>;

    /// The way to the caller.
    fn channel(&self) -> &Arc<Channel>;

    /// Whether the request holds the turn, so that no other request of the same sender can start.
    fn holds_turn(&self) -> bool;

    /// The handler waits for a call.
    fn calls_begin(&self);

    /// A call of the handler has ended.
    fn calls_end(&self);
}

/// A call to a node failed while the handler that made it kept that node's turn.
#[derive(Debug, thiserror::Error)]
#[error(
    "the handler of {method} waits for another request of its own caller, which cannot start before the handler \
     returns: call `ctx.release()` first"
)]
struct TurnHeld {
    method: &'static str,
}

/// Handles a request for as long as `handling` runs.
pub(crate) async fn scope<F: Future>(request: Arc<impl Handled + 'static>, handling: F) -> F::Output {
    let mut handling = pin!(handling);
    let mut request: Option<Arc<dyn Handled>> = Some(request);
    poll_fn(|cx| {
        let _back = Lent::new(&mut request);
        handling.as_mut().poll(cx)
    })
    .await
}

/// Handles a request while `run` runs.
#[inline(always)]
pub(crate) fn within<T>(request: &Arc<impl Handled + 'static>, run: impl FnOnce() -> T) -> T {
    let mut before: Option<Arc<dyn Handled>> = Some(request.clone());
    let _back = Lent::new(&mut before);
    run()
}

/// Sets the current request of this thread. When dropped, even by a panic of the handler, it restores the previous one.
struct Lent<'a>(&'a mut Option<Arc<dyn Handled>>);

impl<'a> Lent<'a> {
    #[inline(always)]
    fn new(request: &'a mut Option<Arc<dyn Handled>>) -> Self {
        let mut lent = Self(request);
        lent.swap();
        lent
    }

    #[inline(always)]
    fn swap(&mut self) {
        let _ = CURRENT.try_with(|current| std::mem::swap(&mut *current.borrow_mut(), self.0));
    }
}

impl Drop for Lent<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.swap();
    }
}

#[inline(always)]
fn current<T>(ask: impl FnOnce(&Arc<dyn Handled>) -> Option<T>) -> Option<T> {
    CURRENT.try_with(|current| current.borrow().as_ref().and_then(ask)).ok().flatten()
}

/// Whether a handler runs on this thread.
#[inline]
pub(crate) fn is_in_handler() -> bool {
    current(|_| Some(())).is_some()
}

/// What a call has from the handler that makes it.
pub(crate) struct Inherited {
    /// When the caller of the handler stops waiting.
    pub(crate) deadline: Option<Instant>,
    /// Cancelled when the caller of the handler has gone.
    pub(crate) cancellation: Option<CancellationToken>,
    pub(crate) waits: WaitsForOthers,
}

/// What a call inherits from the current handler, if there is one. The call ends with the caller of the handler only if
/// both the call and that caller wait for replies.
#[inline(always)]
pub(crate) fn inherit(for_replies: bool) -> Option<Inherited> {
    current(|current| {
        let ends_with_caller = for_replies && !current.is_one_way();
        Some(Inherited {
            deadline: current.deadline().filter(|_| ends_with_caller),
            cancellation: ends_with_caller.then(|| current.cancellation()),
            waits: WaitsForOthers::new(current.clone()),
        })
    })
}

/// Marks a handler that waits for a call of its own. Such a handler does not count towards its node's limit of
/// handlers. Otherwise, handlers that wait for one another's nodes could use up all limits, and wait for ever.
pub(crate) struct WaitsForOthers(Arc<dyn Handled>);

impl WaitsForOthers {
    fn new(handler: Arc<dyn Handled>) -> Self {
        handler.calls_begin();
        Self(handler)
    }
}

impl Drop for WaitsForOthers {
    fn drop(&mut self) {
        self.0.calls_end();
    }
}

/// Shows the metadata of the request of the current handler, if there is any.
#[inline]
pub(crate) fn with_metadata(show: impl FnOnce(&MetadataMap)) {
    if let Some(metadata) = current(|current| current.metadata()) {
        show(&metadata);
    }
}

/// The channel of the own node, and the error for the call, if the current handler was called over this channel and
/// still holds its turn.
#[inline]
pub(crate) fn own_turn_held() -> Option<(Arc<Channel>, Status)> {
    current(|current| {
        let held = current.channel().is_local() && current.holds_turn();
        held.then(|| {
            let status = Status::internal(TurnHeld { method: current.method() }.to_string());
            (current.channel().clone(), status)
        })
    })
}

/// A likely cause of a timeout: the calling handler still holds the turn on this channel, or the node has reported that
/// one of its limits delays requests.
pub(crate) fn turn_held(channel: &Arc<Channel>) -> Option<Source> {
    current(|current| {
        let own = Arc::ptr_eq(current.channel(), channel) && current.holds_turn();
        own.then(|| Arc::new(TurnHeld { method: current.method() }) as Source)
    })
    .or_else(|| channel.delayed_because())
}

/// Makes work that may outlive the current handler. Its calls keep the handler's trace, but do not end with its caller.
pub(crate) fn detached<T: 'static>(make: impl FnOnce() -> BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    let Some(request) = current(|current| Some(Arc::new(Detached(current.clone())))) else { return make() };
    let work = within(&request, make);
    Box::pin(scope(request, work))
}

struct Detached(Arc<dyn Handled>);

impl Handled for Detached {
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

    // The handler may return without this work, and then passes its turn on.
    fn holds_turn(&self) -> bool {
        false
    }

    fn calls_begin(&self) {}

    fn calls_end(&self) {}
}
