//! Keeps a client's requests in order when one of its streams replaces another (G1).

use std::pin::Pin;
use std::task::Context;

use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Orders a stream after its client's previous stream, and before the next. Dropping it unblocks the next
/// stream.
#[derive(Default)]
pub(super) struct StreamHandover {
    /// No request starts until all of these tokens are cancelled.
    blockers: Vec<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// Cancelled when every request of the stream has had its turn.
    dispatched: CancellationToken,
    /// Set when no more requests are expected, until `dispatched` is cancelled.
    is_handing_over: bool,
}

impl StreamHandover {
    /// Blocks this stream's requests until `event` is cancelled.
    pub(super) fn block_until(&mut self, event: CancellationToken) {
        if !event.is_cancelled() {
            self.blockers.push(Box::pin(event.cancelled_owned()));
        }
    }

    /// Removes the blockers that have been cancelled. The remaining ones wake this task when they are
    /// cancelled.
    #[inline]
    pub(super) fn poll_blockers(&mut self, cx: &mut Context<'_>) {
        if self.is_blocked() {
            self.blockers.retain_mut(|event| event.as_mut().poll(cx).is_pending());
        }
    }

    #[inline]
    pub(super) fn is_blocked(&self) -> bool {
        !self.blockers.is_empty()
    }

    /// Returns the token that the next stream waits for.
    pub(super) fn dispatched(&self) -> CancellationToken {
        self.dispatched.clone()
    }

    /// Records that this stream expects no more requests.
    pub(super) fn begin(&mut self) {
        self.is_handing_over = true;
    }

    #[inline]
    pub(super) fn is_in_progress(&self) -> bool {
        self.is_handing_over
    }

    /// Unblocks the next stream. Call it once every request has had its turn.
    pub(super) fn complete(&mut self) {
        self.is_handing_over = false;
        self.dispatched.cancel();
    }
}

impl Drop for StreamHandover {
    fn drop(&mut self) {
        self.dispatched.cancel();
    }
}
