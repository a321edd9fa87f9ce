//! The follower promises that back a leader's lease.
//!
//! A follower that answers an append promises to neither vote nor campaign for one election timeout. That is
//! the follower's own timeout, which may be shorter than the leader's, so each reply reports it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::options::Options;
use crate::types::Id;

/// A follower's promise that is too short for regular heartbeats is renewed after half of its duration, which
/// leaves the other half for the round trip.
const RENEWALS_PER_PROMISE: u32 = 2;

/// The followers' promises not to vote or campaign, on which this node's lease depends.
#[derive(Debug)]
pub(crate) struct Promises {
    leader: Id,
    election_timeout: Duration,
    heartbeat_interval: Duration,
    table: Mutex<Table>,
    /// The first term in which this node has not sent a leadership transfer yet.
    released_before: AtomicU64,
    /// When to send an extra heartbeat, if the next regular one would be too late to renew a follower's
    /// promise.
    renewal: watch::Sender<Option<Instant>>,
}

#[derive(Debug, Default)]
struct Table {
    /// The term in which the promises were made. They count only in that term, because a leadership transfer
    /// cancels them.
    term: u64,
    expiries: BTreeMap<Id, Instant>,
}

impl Promises {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            leader: options.id,
            election_timeout: options.election_timeout,
            heartbeat_interval: options.heartbeat_interval,
            table: Mutex::default(),
            released_before: AtomicU64::new(0),
            renewal: watch::Sender::new(None),
        }
    }

    /// Records a follower's reply to an append that was `sent` in `term`. `timeout` is the follower's
    /// election timeout.
    pub(super) fn record(&self, follower: Id, term: u64, sent: Instant, timeout: Duration) {
        let length = timeout.min(self.election_timeout);

        let mut table = self.table();
        if term > table.term {
            *table = Table { term, expiries: BTreeMap::new() };
        }
        if term == table.term {
            let expiry = table.expiries.entry(follower).or_insert(sent);
            *expiry = (*expiry).max(sent + length);
        }
        drop(table);

        let interval = length / RENEWALS_PER_PROMISE;
        if length < self.election_timeout && interval < self.heartbeat_interval {
            let due = sent + interval;
            self.renewal.send_modify(|next| *next = Some(next.map_or(due, |next| next.min(due))));
        }
    }

    /// Gives up the lease for the rest of `term`. Call this before sending a leadership transfer, which frees
    /// the followers from their promises however late it arrives.
    pub(super) fn release(&self, term: u64) {
        self.released_before.fetch_max(term.saturating_add(1), SeqCst);
    }

    /// Returns whether this node has given up its lease in `term`.
    pub(crate) fn are_released(&self, term: u64) -> bool {
        term < self.released_before.load(SeqCst)
    }

    /// Returns whether `follower` has made a promise in `term`, even one that has expired.
    pub(super) fn has_promised(&self, follower: Id, term: u64) -> bool {
        let table = self.table();
        table.term == term && table.expiries.contains_key(&follower)
    }

    /// Returns the time until which the promises made in `term` rule out another leader, or `None` if no
    /// majority has made a promise or there is only one voter. `configs` holds one set of voters, or two
    /// during a membership change.
    pub(crate) fn expiry(&self, term: u64, configs: &[BTreeSet<Id>]) -> Option<Instant> {
        // A sole voter cannot back a lease. It sends no vote requests, so nothing would hold it to its
        // promise after a restart.
        if matches!(configs, [voters] if voters.len() == 1) {
            return None;
        }

        let table = self.table();
        let expiry_of = |id: &Id| table.expiries.get(id).copied().filter(|_| table.term == term);
        let majority_expiry = |voters: &BTreeSet<Id>| {
            let is_backed = |time: &Instant| {
                let backers = voters.iter().filter(|id| **id == self.leader || expiry_of(id) >= Some(*time));
                2 * backers.count() > voters.len()
            };
            voters.iter().filter_map(expiry_of).filter(is_backed).max()
        };

        let with_followers = configs.iter().filter(|voters| voters.iter().any(|id| *id != self.leader));
        with_followers.map(majority_expiry).min().flatten()
    }

    /// Waits until an extra heartbeat is needed to renew a follower's promise in time.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(crate) async fn renewal_due(&self) {
        let mut changes = self.renewal.subscribe();
        loop {
            let due = *changes.borrow_and_update();
            tokio::select! {
                biased;
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => break,
                // This cannot fail, because `self` owns the sender.
                _ = changes.changed() => {}
            }
        }

        self.renewal.send_replace(None);
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::testing::{MS, SECOND};

    /// Creates an empty promise table for node 1, whose election timeout is 1 s.
    fn promises() -> Promises {
        Promises::new(&Options::new(1, "node1:1"))
    }

    #[test]
    fn lease_needs_majority_of_each_voter_set() {
        let promises = promises();
        let sent = Instant::now();
        for id in 2..=5 {
            promises.record(id, 1, sent, id * 100 * MS);
        }

        for (configs, expected) in [
            (&[&[1, 2, 3][..]][..], Some(300)),
            (&[&[1, 2, 3, 4]], Some(300)),
            (&[&[1, 2, 3, 4, 5]], Some(400)),
            (&[&[2, 3, 5]], Some(300)),
            (&[&[1, 4, 5], &[1, 2]], Some(200)),
            (&[&[1], &[1, 5]], Some(500)),
            (&[&[1, 4, 5], &[1, 6, 7]], None),
            (&[&[5]], None),
        ] {
            let configs: Vec<BTreeSet<Id>> =
                configs.iter().map(|ids| ids.iter().copied().collect()).collect();
            assert_eq!(promises.expiry(1, &configs), expected.map(|ms| sent + ms * MS), "{configs:?}");
        }
    }

    #[test]
    fn promise_cannot_exceed_leader_timeout() {
        let promises = promises();
        let sent = Instant::now();

        promises.record(2, 1, sent, Duration::MAX);
        assert_eq!(promises.expiry(1, &[[1, 2].into()]), Some(sent + SECOND));
    }

    #[test]
    fn promise_counts_only_in_its_term() {
        let promises = promises();
        let sent = Instant::now();
        let configs = [[1, 2, 3].into()];

        promises.record(2, 1, sent, SECOND);
        assert_eq!(promises.expiry(3, &configs), None);

        promises.record(3, 3, sent, 300 * MS);
        promises.record(2, 1, sent, SECOND);
        assert_eq!(promises.expiry(3, &configs), Some(sent + 300 * MS));
    }
}
