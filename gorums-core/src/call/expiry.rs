//! Determines when a call must end without its replies: at its deadline, or when the handler that made it is
//! cancelled.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::error::QuorumErrorKind;
use crate::link::handling::{self, NestedCallGuard};
use crate::link::pool::Pool;
use crate::util::alarm::{Alarm, earlier};
use crate::util::outlined::Outlined;

#[derive(Default)]
pub(super) struct Expiry {
    pub(super) deadline: Option<Instant>,
    /// The timer for the deadline. It is set only when the pool's shared clock cannot wake the call in time.
    pub(super) alarm: Alarm,
    /// The handler that made the call. `None` if there is no such handler, or if it has stopped waiting for
    /// the call.
    calling_handler: Outlined<Box<CallingHandler>>,
}

/// The handler that made a call. Cancelling that handler cancels the call. While it waits for the call, it
/// does not count towards `max_concurrent_requests`.
struct CallingHandler {
    /// Resolves when the handler's request is cancelled. `None` if the call ignores that cancellation.
    caller_gone: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    nested_call_guard: NestedCallGuard,
}

impl Expiry {
    /// Creates the expiry for a call that starts now. If `ends_with_handler` is set, the call inherits the
    /// calling handler's deadline and cancellation.
    #[inline]
    pub(super) fn new(deadline: Option<Instant>, ends_with_handler: bool) -> Self {
        let mut expiry = Self { deadline, ..Self::default() };
        if handling::is_in_handler() {
            expiry.link_to_handler(ends_with_handler);
        }
        expiry
    }

    fn link_to_handler(&mut self, ends_with_handler: bool) {
        let Some(inherited) = handling::inherit_from_handler(ends_with_handler) else { return };
        let caller_gone = inherited.cancellation.map(|caller| Box::pin(caller.cancelled_owned()));
        self.deadline = earlier(self.deadline, inherited.deadline);
        let handler = CallingHandler { caller_gone, nested_call_guard: inherited.nested_call_guard };
        self.calling_handler = Outlined::new(Some(Box::new(handler)));
    }

    /// Returns whether a handler made the call and is still waiting for it. Always `false` after
    /// `unlink_from_handler`.
    pub(super) fn is_linked_to_handler(&self) -> bool {
        self.calling_handler.is_some()
    }

    /// Returns whether the handler running on this thread made the call.
    pub(super) fn is_call_of_current_handler(&self) -> bool {
        self.calling_handler.as_ref().is_some_and(|handler| handler.nested_call_guard.is_current_handler())
    }

    /// Lets a successful call continue even if the calling handler's request is cancelled.
    pub(super) fn ignore_upstream_cancellation(&mut self) {
        if let Some(handler) = &mut *self.calling_handler {
            handler.caller_gone = None;
        }
    }

    /// Records that the handler is no longer waiting for the call.
    pub(super) fn unlink_from_handler(&mut self) {
        self.calling_handler.clear();
    }

    /// Returns `Ready` with the reason when the call must end. If `pool` is given, its shared clock wakes the
    /// call, so a distant deadline needs no timer.
    #[inline]
    pub(super) fn poll(&mut self, pool: Option<&Arc<Pool>>, cx: &mut Context<'_>) -> Poll<QuorumErrorKind> {
        if let Some(deadline) = self.deadline
            && (self.alarm.is_set() || !pool.is_some_and(|pool| pool.try_schedule_wake_before(deadline)))
            && self.alarm.poll_at(Some(deadline), cx).is_ready()
        {
            return Poll::Ready(QuorumErrorKind::DeadlineExceeded);
        }

        match self.calling_handler.as_mut().and_then(|handler| handler.caller_gone.as_mut()) {
            Some(gone) => gone.as_mut().poll(cx).map(|()| QuorumErrorKind::Cancelled),
            None => Poll::Pending,
        }
    }
}
