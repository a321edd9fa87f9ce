//! Closing and draining a channel.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Channel, wake};
use crate::error::{Fault, NodeErrorKind, Source};
use crate::link::calls::entry::Entry;
use crate::link::endpoint::state::Connectivity;
use crate::link::ids::Epoch;
use crate::link::queue::Queue;

/// A delay that stands in for "never", but can be added to an `Instant` without overflow.
pub(crate) const NEVER: Duration = Duration::from_hours(24);

#[derive(Debug, thiserror::Error)]
#[error(
    "the Tokio runtime that the configuration was created on has shut down: create it on a runtime that \
     outlives its calls"
)]
struct RuntimeGone;

/// Keeps a closed main channel's stream open while another order key still needs it, up to the drain timeout.
pub(crate) struct KeepOpenGuard(Arc<Channel>);

impl Drop for KeepOpenGuard {
    fn drop(&mut self) {
        self.0.keep_open_guard_count.fetch_sub(1, SeqCst);
        self.0.wake_tasks();
    }
}

impl Channel {
    /// Closes the queue to new requests. The driver still tries to write the queued requests before it stops.
    pub(crate) fn close(&self) {
        self.close_because(None);
    }

    pub(crate) fn close_because(&self, cause: Option<Source>) {
        let driver_waker = self.make_room(|queue| {
            self.closed_at.get_or_init(Instant::now);
            queue.close(cause)
        });
        wake(driver_waker);
        self.wake_tasks();
    }

    /// Closes the channel because its task was dropped, reporting a runtime shutdown as the cause. Does
    /// nothing if the pool is closing or belongs to a server, or if the thread is panicking.
    pub(crate) fn on_task_dropped(&self) {
        if !self.pool.closing().is_cancelled() && !self.pool.is_inbound() && !std::thread::panicking() {
            self.close_because(Some(Arc::new(RuntimeGone)));
        }
    }

    /// Closes the channel permanently and fails its queued requests. If the last stream broke, `stream_error`
    /// is its error.
    pub(crate) fn close_and_fail_queued(&self, stream_error: Option<&Source>) {
        self.close();
        self.set_connectivity(Connectivity::Closed);

        let kind = if stream_error.is_some() { NodeErrorKind::Unavailable } else { NodeErrorKind::Closed };
        let (failed, cause) = self.with_queue(|queue| (queue.clear(), queue.close_cause()));
        self.fail_unsent(failed, &kind, stream_error.or(cause.as_ref()));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed_at.get().is_some()
    }

    /// Returns when a closed channel stops trying to write its queued requests, or `None` if the channel is
    /// open.
    pub(crate) fn drain_deadline(&self) -> Option<Instant> {
        let closed_at = *self.closed_at.get()?;
        closed_at
            .checked_add(self.pool.options().drain_timeout.total)
            .or_else(|| closed_at.checked_add(NEVER))
    }

    /// Returns when a closed channel stops holding requests back for a token that may be rejected. This
    /// leaves half of the drain timeout for sending them.
    pub(crate) fn hold_deadline(&self) -> Option<Instant> {
        self.closed_at.get()?.checked_add(self.pool.options().drain_timeout.total / 2)
    }

    /// Returns whether `entry` is a streaming call that may outlast this closed channel's drain timeout.
    fn is_open_ended(&self, entry: &Entry) -> bool {
        entry.is_streaming() && entry.deadline().is_none_or(|deadline| Some(deadline) > self.drain_deadline())
    }

    /// Fails and cancels the open-ended streaming calls on stream `epoch`.
    pub(crate) fn end_open_ended_calls(&self, epoch: Epoch) {
        let is_affected =
            |entry: &Entry| self.is_open_ended(entry) && entry.awaits_reply_on_stream(self.ordinal, epoch);
        for id in self.pool.pending().matching_calls(&is_affected) {
            self.fail(id, Fault::sent(NodeErrorKind::Closed, self.with_queue(|queue| queue.close_cause())));
            self.cancel(id);
        }
    }

    /// Returns whether any call or straggler is waiting for a reply on stream `epoch`.
    pub(crate) fn awaits_replies_on(&self, epoch: Epoch) -> bool {
        self.awaits_matching_replies_on(epoch, &|_| true)
    }

    /// Like [`awaits_replies_on`](Self::awaits_replies_on), but ignores open-ended streaming calls.
    pub(crate) fn awaits_bounded_replies_on(&self, epoch: Epoch) -> bool {
        self.awaits_matching_replies_on(epoch, &|entry| !self.is_open_ended(entry))
    }

    fn awaits_matching_replies_on(&self, epoch: Epoch, counts: &dyn Fn(&Entry) -> bool) -> bool {
        // Check the call table first. Requests move from the table to the ledger, so the opposite order could
        // miss one that moves concurrently.
        self.pool
            .pending()
            .any_unexpired_call(&|entry| entry.awaits_reply_on_stream(self.ordinal, epoch) && counts(entry))
            || self.endpoint.ledger().awaits_reply_on(self.ordinal, epoch, Instant::now())
    }

    pub(crate) fn keep_open(self: &Arc<Self>) -> KeepOpenGuard {
        self.keep_open_guard_count.fetch_add(1, SeqCst);
        KeepOpenGuard(self.clone())
    }

    pub(crate) fn is_kept_open(&self) -> bool {
        self.keep_open_guard_count.load(SeqCst) > 0
    }

    /// Waits until the channel or its pool is closed, and then until the stream is no longer needed or the
    /// drain deadline passes.
    pub(crate) async fn drained(&self) {
        tokio::select! {
            biased;
            () = poll_fn(|cx| self.poll_queue_until(cx, Queue::is_closed)) => {}
            () = self.pool.closing().cancelled() => self.close(),
        }

        if let Some(end) = self.drain_deadline().filter(|end| Instant::now() < *end) {
            let unused =
                poll_fn(|cx| self.poll_queue_until(cx, |queue| queue.is_empty() && !self.is_kept_open()));
            let _ = timeout_at(end, unused).await;
        }
    }
}
