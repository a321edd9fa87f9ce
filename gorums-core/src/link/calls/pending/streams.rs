//! Tests that a broken stream or a cancelled call does not disturb other calls.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use super::tests::{lost, register_sent, register_with, reply};
use super::*;
use crate::error::NodeErrorKind;
use crate::link::calls::entry::{MailboxOverflow, Mode};

/// Once a request is requeued or resent, the end of its old stream must not fail it. While it is requeued, a reply from
/// the old stream is ignored (invariant I3).
///
/// Based on `TestChannelStaleReceiverDoesNotRequeueCurrentPending` in Go Gorums.
#[test]
fn a_stream_that_broke_does_not_touch_what_has_left_it() {
    let table = PendingTable::new(Initiator::Client);
    let [waits, resent, new] = [(); 3].map(|()| register_with(&table, Mode::Each));
    for id in [waits, resent] {
        assert!(table.mark_sent(id, Ordinal(0), Epoch(1)));
        assert!(table.with_entry(id, |entry| entry.mark_requeued(Ordinal(0), Epoch(1), true)).unwrap());
    }
    assert!(!reply(&table, waits, 0), "a reply of a stream that has ended");
    assert!(table.mark_sent(resent, Ordinal(0), Epoch(2)) && table.mark_sent(new, Ordinal(0), Epoch(2)));

    table.fail_sent(&table.all_calls(), Ordinal(0), Epoch(1), &lost());

    assert!([waits, resent, new].iter().all(|&id| table.awaits_answer(id, Ordinal(0))));
    assert!(table.mark_sent(waits, Ordinal(0), Epoch(2)));
    assert!([waits, resent, new].iter().all(|&id| reply(&table, id, 0)));
}

/// When a stream ends, every call waiting on it fails, even if an earlier call on that stream was just
/// cancelled (invariant I1).
///
/// Based on `TestChannelLateCancelWatcherRequeuesPending` in Go Gorums.
#[test]
fn a_call_that_is_given_up_late_keeps_no_other_from_its_end() {
    let table = PendingTable::new(Initiator::Client);
    let [cancelled, other] = [(); 2].map(|()| register_sent(&table));

    assert!(table.end(cancelled, |_| ()).is_some());
    table.fail_sent(&table.all_calls(), Ordinal(0), Epoch(1), &lost());

    assert!(table.end(cancelled, |_| ()).is_none());
    let Poll::Ready(Some(reply)) = table.poll_reply(other, Waker::noop()) else { panic!("stranded") };
    assert!(matches!(&reply.result, Err(fault) if matches!(fault.kind, NodeErrorKind::ConnectionLost)));
}

/// Delivering replies to a full mailbox never blocks, even while the caller ends the call (guarantee G2, invariant I6).
///
/// Based on `TestRouterDeliverPendingDoesNotBlockOnCanceledRequest` in Go Gorums.
#[test]
fn a_caller_that_goes_does_not_block_the_reader() {
    for overflow in [MailboxOverflow::Fail, MailboxOverflow::KeepNewest] {
        let table = PendingTable::new(Initiator::Client);
        for _ in 0..200 {
            let id = register_with(&table, Mode::Streaming { mailbox: Some((1, overflow)) });
            assert!(table.mark_sent(id, Ordinal(0), Epoch(1)));
            let (reads, gone) = (AtomicUsize::new(0), AtomicBool::new(false));

            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !gone.load(SeqCst) {
                        reply(&table, id, 0);
                        reads.fetch_add(1, SeqCst);
                    }
                    assert!(!reply(&table, id, 0), "delivered to nobody");
                });

                // Wait until there have been more replies than the mailbox can hold.
                while reads.load(SeqCst) < 3 {
                    std::thread::yield_now();
                }
                assert!(table.end(id, |_| ()).is_some());
                gone.store(true, SeqCst);
            });
        }

        assert_eq!(table.calls_in_flight(), 0);
    }
}
