//! Tracks one node's stragglers: unanswered requests whose calls have already succeeded, or were
//! uncancellable.
//!
//! When such a call ends, the request's record moves here from the call's [entry](crate::link::calls::entry).
//! It leaves the ledger exactly once, when the node confirms the request or the request counts as missed.
//!
//! The ledger uses no locks or clock. The [endpoint](crate::link::endpoint) keeps it behind a lock.

use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use crate::id::MessageId;
use crate::link::ids::{Epoch, Ordinal};
use crate::util::ordered::sort_by_key;

/// How long after its deadline a sent request may still be answered. The node measures the timeout from when
/// the request arrives, and its handler may finish slightly late.
const REPLY_GRACE: Duration = Duration::from_secs(2);
/// The maximum number of stragglers. Any more count as missed immediately. Only calls without a deadline can
/// reach this limit.
const MAX_STRAGGLERS: usize = 1 << 20;
/// A ledger with at most this many entries is cheap to keep, so it is never shrunk, and insertions do not
/// scan it for expired stragglers.
const SMALL_LEDGER_LEN: usize = 1 << 10;

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    stragglers: HashMap<MessageId, Straggler>,
    /// The number of stragglers that remained after the last expiry scan.
    len_after_expiry_scan: usize,
    missed_count: u64,
}

/// A request that was still unanswered when its call ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Straggler {
    pub(crate) channel: Ordinal,
    /// The stream on which the request was sent, or `None` while it is queued.
    pub(crate) sent_on_stream: Option<Epoch>,
    pub(crate) deadline: Option<Instant>,
    /// Whether the request is one-way, so that it is complete once it is sent.
    pub(crate) is_one_way: bool,
}

impl Ledger {
    /// Returns how many tracked requests failed, expired or were dropped without a successful reply.
    pub(crate) fn missed_count(&self) -> u64 {
        self.missed_count
    }

    pub(crate) fn insert(&mut self, id: MessageId, straggler: Straggler, now: impl FnOnce() -> Instant) {
        if self.stragglers.len() > SMALL_LEDGER_LEN + 2 * self.len_after_expiry_scan {
            self.expire(now());
        }
        if self.stragglers.len() >= MAX_STRAGGLERS {
            self.missed_count += 1;
            return;
        }

        let replaced = self.stragglers.insert(id, straggler);
        debug_assert!(replaced.is_none(), "call {id} has ended twice");
    }

    /// Records that a queued straggler is being sent on stream `epoch`.
    pub(crate) fn mark_sent(&mut self, id: MessageId, epoch: Epoch) {
        match self.stragglers.get_mut(&id) {
            Some(straggler) if straggler.is_one_way => self.remove_completed(id),
            Some(straggler) => straggler.sent_on_stream = Some(epoch),
            None => {}
        }
    }

    /// Returns whether a straggler was sent on stream `epoch` and is still unanswered.
    pub(crate) fn is_sent_on(&self, id: MessageId, epoch: Epoch) -> bool {
        self.stragglers.get(&id).is_some_and(|straggler| straggler.sent_on_stream == Some(epoch))
    }

    /// Marks a straggler as queued again after stream `epoch` has broken. Returns false if it was not waiting
    /// for a reply on that stream.
    pub(crate) fn mark_requeued(&mut self, id: MessageId, epoch: Epoch) -> bool {
        let Some(straggler) = self.stragglers.get_mut(&id) else { return false };
        straggler.sent_on_stream.take_if(|sent_on| *sent_on == epoch).is_some()
    }

    /// Stops tracking a request without counting a miss, for example after a successful reply or once a
    /// one-way message is sent.
    pub(crate) fn remove_completed(&mut self, id: MessageId) {
        self.stragglers.remove(&id);
        if self.stragglers.is_empty() && self.stragglers.capacity() > SMALL_LEDGER_LEN {
            self.shrink();
        }
    }

    /// Counts a straggler as missed. Returns false if the request is not in the ledger.
    pub(crate) fn record_missed(&mut self, id: MessageId) -> bool {
        let is_known = self.stragglers.remove(&id).is_some();
        self.missed_count += u64::from(is_known);
        is_known
    }

    /// Removes the stragglers that were sent on a stream that has ended, and counts them as missed. Returns
    /// their ids, sorted.
    pub(crate) fn end_stream(&mut self, channel: Ordinal, epoch: Epoch) -> Vec<MessageId> {
        let mut missed = self.take_missed(&|straggler| {
            straggler.channel == channel && straggler.sent_on_stream == Some(epoch)
        });
        sort_by_key(&mut missed, |id| *id);
        missed
    }

    pub(crate) fn has_deadlines(&self) -> bool {
        self.stragglers.values().any(|straggler| straggler.deadline.is_some())
    }

    /// Returns whether any straggler sent on the given stream is still unanswered and within its deadline.
    pub(crate) fn awaits_reply_on(&self, channel: Ordinal, epoch: Epoch, now: Instant) -> bool {
        self.stragglers.values().any(|straggler| {
            straggler.channel == channel
                && straggler.sent_on_stream == Some(epoch)
                && straggler.deadline.is_none_or(|deadline| now < deadline)
        })
    }

    /// Removes the stragglers that can no longer be sent or answered in time, and counts them as missed.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.take_missed(&|straggler| {
            let grace = if straggler.sent_on_stream.is_some() { REPLY_GRACE } else { Duration::ZERO };
            straggler.deadline.is_some_and(|deadline| now >= deadline && now - deadline >= grace)
        });
        self.len_after_expiry_scan = self.stragglers.len();
    }

    /// Removes the stragglers that match `is_missed`, and counts them as missed.
    fn take_missed(&mut self, is_missed: &dyn Fn(&Straggler) -> bool) -> Vec<MessageId> {
        let missed: Vec<_> =
            self.stragglers.extract_if(|_, straggler| is_missed(straggler)).map(|(id, _)| id).collect();
        self.missed_count += missed.len() as u64;
        if self.stragglers.is_empty() {
            self.shrink();
        }
        missed
    }

    #[cold]
    fn shrink(&mut self) {
        self.stragglers.shrink_to(SMALL_LEDGER_LEN / 2);
        self.len_after_expiry_scan = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn queued(deadline: Instant) -> Straggler {
        Straggler { channel: Ordinal(0), sent_on_stream: None, deadline: Some(deadline), is_one_way: false }
    }

    #[test]
    fn straggler_is_counted_as_missed_at_most_once() {
        let now = Instant::now();
        let id = MessageId::from_wire(1);
        let ends: [&dyn Fn(&mut Ledger); 3] = [
            &|ledger| _ = ledger.record_missed(id),
            &|ledger| _ = ledger.end_stream(Ordinal(0), Epoch(1)),
            &|ledger| ledger.expire(now + SECOND + REPLY_GRACE),
        ];

        for (first, is_confirmed) in ends.iter().flat_map(|end| [(end, false), (end, true)]) {
            let mut ledger = Ledger::default();
            ledger.insert(id, queued(now + SECOND), || now);
            ledger.mark_sent(id, Epoch(1));

            // The straggler is not counted as missed when other streams end, or while it is within the grace
            // period after its deadline.
            ledger.end_stream(Ordinal(0), Epoch(2));
            ledger.end_stream(Ordinal(1), Epoch(1));
            ledger.expire(now + SECOND);
            assert_eq!(ledger.missed_count(), 0);

            if is_confirmed {
                ledger.remove_completed(id);
            }
            first(&mut ledger);
            assert_eq!(ledger.missed_count(), u64::from(!is_confirmed));

            for end in ends {
                end(&mut ledger);
            }
            assert_eq!(ledger.missed_count(), u64::from(!is_confirmed));
        }
    }

    #[test]
    fn insert_removes_expired_stragglers() {
        let mut ledger = Ledger::default();
        let now = Instant::now();

        (0..10_000).for_each(|id| ledger.insert(MessageId::from_wire(id), queued(now), || now));

        assert!(ledger.stragglers.len() <= SMALL_LEDGER_LEN + 1);
        assert_eq!(ledger.missed_count() + ledger.stragglers.len() as u64, 10_000);
    }
}
