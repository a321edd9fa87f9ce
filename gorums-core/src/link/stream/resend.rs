//! Resends unanswered idempotent requests after a reconnect, ahead of all queued requests.
//!
//! A request is resent as long as its call is waiting for it. An uncancellable request is resent even after
//! its call has ended, provided that the queue's backlog has room.

use std::collections::VecDeque;

use crate::error::{Fault, NodeErrorKind};
use crate::link::calls::entry::Entry;
use crate::link::calls::pending::SentCalls;
use crate::link::channel::Channel;
use crate::link::ids::Epoch;
use crate::link::queue::{Awaits, Holder, Outgoing};
use crate::transport::TransportError;

/// The requests that may still be unanswered when their stream ends.
#[derive(Default)]
pub(crate) struct Unanswered {
    pub(super) calls: SentCalls,
    pub(super) resendable: ResendBuffer,
}

/// Returns whether a request may be resent even though it may have reached the node.
pub(super) fn is_resendable(request: &Outgoing, is_awaited: bool) -> bool {
    request.may_resend && ((is_awaited && request.awaits == Awaits::Reply) || request.is_uncancellable)
}

/// Tracks how much of a queue's limit is left for keeping sent, uncancellable requests for a resend after
/// their calls have ended. Unsent requests take priority, because these copies are needed only if the stream
/// breaks.
#[derive(Default)]
struct RoomForCopies {
    /// The remaining bytes, or `None` until the first copy needs room.
    bytes: Option<usize>,
}

impl RoomForCopies {
    /// Returns whether to keep a request that was sent on stream `epoch` and whose call has ended. The last
    /// copy may exceed the remaining room, so that any single request fits.
    #[inline]
    fn try_keep(&mut self, channel: &Channel, epoch: Epoch, request: &Outgoing) -> bool {
        request.is_uncancellable && self.try_keep_if_unanswered(channel, epoch, request)
    }

    #[cold]
    fn try_keep_if_unanswered(&mut self, channel: &Channel, epoch: Epoch, request: &Outgoing) -> bool {
        if !channel.endpoint().ledger().is_sent_on(request.id, epoch) {
            return false;
        }

        let bytes = self.bytes.unwrap_or_else(|| channel.with_queue(|queue| queue.room_in_backlog()));
        self.bytes = Some(bytes.saturating_sub(request.memory_size()));
        bytes > 0
    }
}

/// Resolves the requests that were sent on a broken stream. Each is requeued if its method allows that, and
/// fails otherwise.
pub(super) fn requeue_or_fail(channel: &Channel, epoch: Epoch, mut sent: Unanswered, error: &TransportError) {
    let pool = channel.pool();
    let ordinal = channel.ordinal();
    let may_have_run = !error.accepted_no_requests();
    // The request itself may have caused the node to end the stream. If the error is one that may recur,
    // resend each request at most once, so that a bad request cannot break every new stream.
    let is_suspect = |request: &Outgoing| request.sent_before && error.may_recur();

    // Check the newest requests first, because a call that has retried this node waits only for its latest
    // request.
    let mut to_resend = VecDeque::new();
    let mut room = RoomForCopies::default();
    while let Some(mut request) = sent.resendable.requests.pop_back() {
        if is_suspect(&request) {
            continue;
        }

        let requeue = |entry: &mut Entry| entry.mark_requeued(ordinal, epoch, may_have_run);
        let is_requeued = pool.pending().with_entry(request.id, requeue).unwrap_or_else(|| {
            request.holder = Holder::Queue;
            request.awaits = Awaits::NoLonger;
            room.try_keep(channel, epoch, &request)
                && channel.endpoint().ledger().mark_requeued(request.id, epoch)
        });
        if is_requeued {
            to_resend.push_front(request);
        }
    }

    let source = error.to_source();
    let fault = if may_have_run {
        Fault::sent(NodeErrorKind::ConnectionLost, Some(source))
    } else {
        Fault::unsent(NodeErrorKind::Unavailable, Some(source))
    };
    channel.fail_sent(&sent.calls, epoch, &fault);

    let places: Vec<_> = to_resend
        .iter()
        .filter(|request| !request.is_uncancellable)
        .map(|request| (request.id, request.place))
        .collect();
    channel.with_queue(|queue| queue.requeue(to_resend.into_iter()));

    // Withdraw the requests whose calls ended in the meantime. Those calls could not withdraw them, because
    // the requests were not in the queue yet.
    for (id, place) in places {
        if !pool.pending().awaits_answer(id, ordinal) {
            channel.withdraw(id, place);
        }
    }
}

/// The idempotent requests that have been sent but not yet answered, oldest first.
#[derive(Default)]
pub(super) struct ResendBuffer {
    pub(super) requests: VecDeque<Outgoing>,
    /// The number of requests at the front of `requests` that survived the last pruning.
    survivors_of_last_prune: usize,
    /// The bytes of batch memory kept alive by the requests added since the last pruning.
    bytes_since_prune: usize,
    /// The value of `bytes_since_prune` above which answered requests are removed.
    prune_above_bytes: usize,
}

/// The extra requests and bytes that may accumulate before answered requests are removed, so that pruning is
/// rare.
const PRUNE_SLACK_REQUESTS: usize = 64;
const PRUNE_SLACK_BYTES: usize = 256 << 10;

impl ResendBuffer {
    /// Remembers a sent request in case it must be resent. `buffer_bytes` is the additional memory that this
    /// keeps alive.
    #[inline(always)]
    pub(super) fn remember(&mut self, request: Outgoing, buffer_bytes: usize) {
        self.requests.push_back(request);
        self.bytes_since_prune += buffer_bytes;
    }

    /// Removes the answered requests, if enough requests or bytes have been added since the last pruning.
    pub(super) fn prune_if_due(&mut self, channel: &Channel, epoch: Epoch) {
        if self.requests.len() > 2 * self.survivors_of_last_prune + PRUNE_SLACK_REQUESTS
            || self.bytes_since_prune > self.prune_above_bytes
        {
            self.remove_answered(channel, epoch);
        }
    }

    /// Frees answered requests immediately. Returns whether any requests remain.
    pub(super) fn trim(&mut self, channel: &Channel, epoch: Epoch) -> bool {
        self.remove_answered(channel, epoch);
        self.requests.shrink_to_fit();
        !self.requests.is_empty()
    }

    /// Removes answered requests. Also removes the stragglers that do not fit within `queue_limit`; these
    /// fail instead of being resent if the stream breaks. A request that survives two prunings is copied, so
    /// that it does not keep its whole batch in memory.
    #[inline(never)]
    fn remove_answered(&mut self, channel: &Channel, epoch: Epoch) {
        let mut survivors_of_last_prune = std::mem::take(&mut self.survivors_of_last_prune);
        let limit = channel.pool().options().queue_limit;
        let mut straggler_bytes = 0;
        let mut room = RoomForCopies::default();

        self.requests.retain_mut(|request| {
            let is_old = survivors_of_last_prune > 0;
            survivors_of_last_prune -= usize::from(is_old);

            let is_needed = |entry: &mut Entry| {
                let is_kept = entry.awaits_answer_on(channel.ordinal())
                    && (!entry.has_succeeded() || straggler_bytes <= limit);
                if is_kept && entry.has_succeeded() {
                    straggler_bytes += request.memory_size();
                }
                is_kept
            };
            let should_keep = channel
                .pool()
                .pending()
                .with_entry(request.id, is_needed)
                .unwrap_or_else(|| room.try_keep(channel, epoch, request));

            if should_keep && is_old {
                request.copy_out_of_batch();
            }
            should_keep
        });

        self.survivors_of_last_prune = self.requests.len();
        self.bytes_since_prune = 0;
        let kept_bytes: usize = self.requests.iter().map(Outgoing::memory_size).sum();
        self.prune_above_bytes = kept_bytes + PRUNE_SLACK_BYTES;
    }
}
