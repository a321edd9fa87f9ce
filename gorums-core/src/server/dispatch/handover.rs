//! Keeps a client's requests in order when one of its streams replaces another (G1).

use std::pin::Pin;
use std::task::Context;

use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Makes a stream's requests start after those of the client's previous stream, and before those of its next
/// stream. Dropping this value unblocks the next stream.
#[derive(Default)]
pub(super) struct StreamHandover {
    /// No request starts until all of these tokens are cancelled.
    blockers: Vec<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// Cancelled once all of the stream's requests have started and released their turns.
    dispatched: CancellationToken,
    /// Whether the stream expects no more requests, but has not yet cancelled `dispatched`.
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

    /// Unblocks the next stream. Call this once every request has started and released its turn.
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
