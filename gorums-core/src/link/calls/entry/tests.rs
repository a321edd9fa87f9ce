use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::Wake;

use bytes::Bytes;
use tonic::Status;

use super::*;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::quorum::tally::Quorum;

/// A waker that counts its wake-ups.
#[derive(Default)]
struct Caller(AtomicUsize);

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

impl Caller {
    /// Polls `entry` for a reply, asserts that none is ready, and returns the waiting caller.
    fn waiting_on(entry: &mut Entry) -> Arc<Self> {
        let caller = Arc::<Self>::default();
        assert!(matches!(entry.poll_reply(&caller.clone().into()), Poll::Pending));
        caller
    }

    fn times_woken(&self) -> usize {
        self.0.load(SeqCst)
    }
}

fn entry(size: u32, mode: impl FnOnce(usize) -> Mode) -> Entry {
    let targets = Targets::Many(Node::detached(size).members().clone());
    let mut entry = Entry::vacant();
    entry.begin(targets.roster(), mode(size as usize), Instant::now());
    entry
}

fn majority(size: usize) -> Mode {
    Mode::Counted(Tally::new(Quorum::Majority, size))
}

fn send(entry: &mut Entry) {
    for target in Target::all(entry.records.len()) {
        assert!(entry.mark_sent(target, Epoch(1)).was_applied);
    }
}

/// Wakes the caller, as the call table would. Returns whether the update was applied.
fn wake(update: EntryUpdate) -> bool {
    update.caller_to_wake.into_iter().for_each(Waker::wake);
    update.was_applied
}

fn reply(entry: &mut Entry, target: usize, payload: &'static str) -> bool {
    wake(entry.deliver(Target::at(target), Incoming::Reply(Payload::Encoded(payload.into())), Instant::now()))
}

fn fail(entry: &mut Entry, target: usize) -> bool {
    let fault = Fault::sent(NodeErrorKind::Status(Status::aborted("")), None);
    wake(entry.deliver(Target::at(target), Incoming::Failure(fault), Instant::now()))
}

/// Takes all available replies, and returns the target and success of each.
fn replies(entry: &mut Entry) -> Vec<(usize, bool)> {
    let next = || match entry.poll_reply(Waker::noop()) {
        Poll::Ready(Some(reply)) => Some((reply.target.index(), reply.result.is_ok())),
        Poll::Pending | Poll::Ready(None) => None,
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn wakes_caller_only_once_when_quorum_is_reached() {
    let mut entry = entry(5, majority);
    send(&mut entry);
    let caller = Caller::waiting_on(&mut entry);

    assert!(reply(&mut entry, 3, "a"));
    assert!(fail(&mut entry, 1));
    assert!(reply(&mut entry, 0, "b"));
    assert_eq!(caller.times_woken(), 0);

    assert!(reply(&mut entry, 4, "c"));
    assert_eq!(caller.times_woken(), 1);
    assert_eq!(replies(&mut entry), [(3, true), (1, false), (0, true), (4, true)]);
}

#[test]
fn wakes_caller_as_soon_as_quorum_is_impossible() {
    let mut entry = entry(3, majority);
    send(&mut entry);
    let caller = Caller::waiting_on(&mut entry);

    fail(&mut entry, 0);
    assert_eq!(caller.times_woken(), 0);

    fail(&mut entry, 1);
    assert_eq!(caller.times_woken(), 1);
}

#[test]
fn ignores_early_and_duplicate_replies() {
    let mut entry = entry(2, |_| Mode::Each);
    assert!(!reply(&mut entry, 0, "too early"));

    send(&mut entry);
    assert!(reply(&mut entry, 0, "first"));
    assert!(!reply(&mut entry, 0, "again"));
    assert!(!fail(&mut entry, 0));
    assert!(!entry.progress(Target::at(0)).is_in_flight());
    assert!(entry.progress(Target::at(1)).is_in_flight());

    let _ = entry.clear();
    assert_eq!(entry.channels_in_flight().count(), 0);
}

#[test]
fn undecodable_reply_does_not_count_toward_quorum() {
    let mut entry = entry(3, majority);
    send(&mut entry);
    reply(&mut entry, 0, "good");
    reply(&mut entry, 1, "bad");
    assert_eq!(replies(&mut entry).len(), 2);

    entry.recount_success_as_failure();
    let caller = Caller::waiting_on(&mut entry);
    reply(&mut entry, 2, "good");
    assert_eq!(caller.times_woken(), 1);
}

#[test]
fn one_way_call_completes_when_all_requests_are_sent() {
    let mut entry = entry(2, |size| Mode::Handover(Tally::new(Quorum::All, size)));
    let caller = Caller::waiting_on(&mut entry);

    assert!(wake(entry.mark_sent(Target::at(0), Epoch(1))));
    assert!(wake(entry.mark_sent(Target::at(1), Epoch(1))));
    assert_eq!(caller.times_woken(), 1);
    assert!(!entry.mark_sent(Target::at(1), Epoch(2)).was_applied);
}

#[test]
fn mailbox_overflow_fails_all_targets() {
    let mut entry = entry(2, |_| Mode::Streaming { mailbox: Some((2, MailboxOverflow::Fail)) });
    send(&mut entry);

    for _ in 0..3 {
        reply(&mut entry, 0, "update");
    }

    assert!(!reply(&mut entry, 1, "too late"));
    assert!(!entry.progress(Target::at(0)).is_in_flight());
    assert!(!entry.progress(Target::at(1)).is_in_flight());
    let outcomes = replies(&mut entry);
    assert_eq!(outcomes, [(0, true), (0, true), (0, false), (1, false)]);
}

#[test]
fn keep_newest_replaces_unread_replies() {
    let mut entry = entry(2, |_| Mode::Streaming { mailbox: Some((1, MailboxOverflow::KeepNewest)) });
    send(&mut entry);

    for update in ["1", "2", "3"] {
        reply(&mut entry, 0, update);
        reply(&mut entry, 1, update);
    }

    let kept: Vec<_> = entry
        .take_replies()
        .into_iter()
        .map(|reply| (reply.target.index(), reply.result.unwrap().into_bytes().unwrap()))
        .collect();
    assert_eq!(kept, [(0, Bytes::from("3")), (1, Bytes::from("3"))]);
    assert_eq!(entry.take_replaced_count(), 4);
}

#[test]
fn streaming_call_completes_when_all_streams_end() {
    let mut entry = entry(2, |_| Mode::Streaming { mailbox: Some((8, MailboxOverflow::Fail)) });
    send(&mut entry);
    let caller = Caller::waiting_on(&mut entry);

    wake(entry.deliver(Target::at(0), Incoming::End, Instant::now()));
    assert_eq!(caller.times_woken(), 0);

    wake(entry.deliver(Target::at(1), Incoming::End, Instant::now()));
    assert_eq!(caller.times_woken(), 1);
    assert!(matches!(entry.poll_reply(Waker::noop()), Poll::Ready(None)));
}
