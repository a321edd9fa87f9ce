//! Sends idempotent requests again after a reconnect, if they were not answered. They go in front of all waiting
//! requests.

use std::collections::VecDeque;

use crate::error::{Fault, NodeErrorKind};
use crate::link::channel::Channel;
use crate::link::ids::Epoch;
use crate::link::queue::{Awaits, Outgoing};
use crate::transport::TransportError;

/// Whether a request may be sent again although it may have reached the node.
pub(super) fn is_repeatable(request: &Outgoing) -> bool {
    request.may_resend && request.awaits == Awaits::Reply
}

/// Settles the requests that were sent on a broken stream: they are sent again if their method allows it, and fail
/// otherwise.
pub(super) fn settle(channel: &Channel, epoch: Epoch, sent: Vec<Outgoing>, error: &TransportError) {
    let pool = channel.pool();
    let ordinal = channel.ordinal();
    // Newest first: a call that has asked this node more than once waits for the last of its requests.
    let may_have_run = !error.took_nothing();
    // A request may be the reason why the node ended the stream. Then it gets one more try, and not one on every stream.
    let is_suspect = |request: &Outgoing| request.sent_before && error.may_recur();
    let out = |request: &Outgoing| {
        !is_suspect(request) && pool.pending().requeued(request.id, ordinal, epoch, may_have_run)
    };
    let mut again: Vec<_> = sent.into_iter().rev().filter(out).collect();
    again.reverse();
    let source = error.to_source();
    let fault = if may_have_run {
        Fault::sent(NodeErrorKind::ConnectionLost, Some(source))
    } else {
        Fault::unsent(NodeErrorKind::Unavailable, Some(source))
    };
    channel.fail_sent(epoch, &fault);
    let places: Vec<_> = again.iter().map(|request| (request.id, request.place)).collect();
    channel.with_queue(|queue| queue.requeue(again.into_iter()));
    // A call that ended before its request was back in the queue could not withdraw it.
    for (id, place) in places {
        if !pool.pending().is_open(id, ordinal) {
            channel.withdraw(id, place);
        }
    }
}

/// The idempotent requests that were sent and not yet answered, in the order in which they were sent.
#[derive(Default)]
pub(super) struct Resend {
    requests: VecDeque<Outgoing>,
    /// How many of them, from the first on, were there when those that were answered were last removed.
    old: usize,
    /// The length of the batches that the requests are parts of, without those of the old ones.
    bytes: usize,
    /// When there are more than this, those that were answered are removed.
    prune_above: (usize, usize),
}

/// Requests and bytes that were answered and may be kept for a while, to look for them less often.
const KEPT: (usize, usize) = (64, 256 << 10);

impl Resend {
    /// Remembers requests that are slices of one piece, of so many bytes.
    pub(super) fn remember(
        &mut self,
        requests: impl Iterator<Item = Outgoing>,
        bytes: usize,
        channel: &Channel,
    ) {
        self.requests.extend(requests);
        self.bytes += bytes;
        if self.requests.len() > self.prune_above.0 || self.bytes > self.prune_above.1 {
            self.prune(channel);
        }
    }

    /// Removes the requests that were answered. Most are, before this has happened twice. The others then get memory of
    /// their own, as each of them would keep all that was written with it.
    fn prune(&mut self, channel: &Channel) {
        let mut old = std::mem::take(&mut self.old);
        self.requests.retain_mut(|request| {
            let is_old = old > 0;
            old -= usize::from(is_old);
            let is_open = channel.pool().pending().is_open(request.id, channel.ordinal());
            if is_open && is_old {
                request.copy_out_of_batch();
            }
            is_open
        });
        self.old = self.requests.len();
        self.bytes = 0;
        let weight: usize = self.requests.iter().map(Outgoing::weight).sum();
        self.prune_above = (2 * self.old + KEPT.0, weight + KEPT.1);
    }

    pub(super) fn into_requests(self) -> Vec<Outgoing> {
        self.requests.into()
    }
}
