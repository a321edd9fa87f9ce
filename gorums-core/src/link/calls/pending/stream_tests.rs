//! Tests that a broken stream or a cancelled call does not disturb other calls.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use super::tests::{lost, register_sent, register_with, reply};
use super::*;
use crate::error::NodeErrorKind;
use crate::link::calls::entry::{MailboxOverflow, Mode};

/// Once a request is requeued or resent, the end of its old stream must not fail it. While it is requeued, a
/// reply from the old stream is ignored (invariant I3).
///
/// Based on `TestChannelStaleReceiverDoesNotRequeueCurrentPending` in Go Gorums.
#[test]
fn broken_stream_does_not_fail_requeued_or_resent_requests() {
    let table = PendingTable::new(Initiator::Client);
    let [requeued, resent, new] = [(); 3].map(|()| register_with(&table, Mode::Each));
    for id in [requeued, resent] {
        assert!(table.mark_sent(id, Ordinal(0), Epoch(1)));
        assert!(table.with_entry(id, |entry| entry.mark_requeued(Ordinal(0), Epoch(1), true)).unwrap());
    }
    assert!(!reply(&table, requeued, 0), "a reply from the old stream must be ignored");
    assert!(table.mark_sent(resent, Ordinal(0), Epoch(2)));
    assert!(table.mark_sent(new, Ordinal(0), Epoch(2)));

    table.fail_sent(&table.all_calls(), Ordinal(0), Epoch(1), &lost());

    assert!([requeued, resent, new].iter().all(|&id| table.awaits_answer(id, Ordinal(0))));
    assert!(table.mark_sent(requeued, Ordinal(0), Epoch(2)));
    assert!([requeued, resent, new].iter().all(|&id| reply(&table, id, 0)));
}

/// When a stream ends, every call waiting on it fails, even if an earlier call on that stream was just
/// cancelled (invariant I1).
///
/// Based on `TestChannelLateCancelWatcherRequeuesPending` in Go Gorums.
#[test]
fn stream_end_fails_remaining_calls_after_cancellation() {
    let table = PendingTable::new(Initiator::Client);
    let [cancelled, other] = [(); 2].map(|()| register_sent(&table));

    assert!(table.end(cancelled, |_| ()).is_some());
    table.fail_sent(&table.all_calls(), Ordinal(0), Epoch(1), &lost());

    assert!(table.end(cancelled, |_| ()).is_none());
    let Poll::Ready(Some(reply)) = table.poll_reply(other, Waker::noop()) else {
        panic!("the other call was left waiting")
    };
    assert!(matches!(&reply.result, Err(fault) if matches!(fault.kind, NodeErrorKind::ConnectionLost)));
}

/// Delivering replies to a full mailbox never blocks, even while the caller ends the call (guarantee G2,
/// invariant I6).
///
/// Based on `TestRouterDeliverPendingDoesNotBlockOnCanceledRequest` in Go Gorums.
#[test]
fn ending_call_with_full_mailbox_does_not_block_delivery() {
    for overflow in [MailboxOverflow::Fail, MailboxOverflow::KeepNewest] {
        let table = PendingTable::new(Initiator::Client);
        for _ in 0..200 {
            let id = register_with(&table, Mode::Streaming { mailbox: Some((1, overflow)) });
            assert!(table.mark_sent(id, Ordinal(0), Epoch(1)));
            let deliveries = AtomicUsize::new(0);
            let has_ended = AtomicBool::new(false);

            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !has_ended.load(SeqCst) {
                        reply(&table, id, 0);
                        deliveries.fetch_add(1, SeqCst);
                    }
                    assert!(!reply(&table, id, 0), "a reply was accepted after the call ended");
                });

                // Wait until there have been more replies than the mailbox can hold.
                while deliveries.load(SeqCst) < 3 {
                    std::thread::yield_now();
                }
                assert!(table.end(id, |_| ()).is_some());
                has_ended.store(true, SeqCst);
            });
        }

        assert_eq!(table.calls_in_flight(), 0);
    }
}
