//! Tests for the call table's ids, slots and races.

use super::*;
use crate::codec::payload::Payload;
use crate::link::calls::entry::Mode;
use crate::util::sync::AtomicUsize;

fn register(table: &PendingTable) -> MessageId {
    register_with(table, Mode::Each)
}

pub(super) fn register_with(table: &PendingTable, mode: Mode) -> MessageId {
    let targets = crate::link::node::members::Targets::Many(crate::Node::detached(2).members().clone());
    table.register(|entry| entry.begin(targets.roster(), mode, Instant::now())).unwrap()
}

/// Registers a call, and sends its request to the first node on the first stream.
pub(super) fn register_sent(table: &PendingTable) -> MessageId {
    let id = register(table);
    assert!(table.mark_sent(id, Ordinal(0), Epoch(1)));
    id
}

pub(super) fn lost() -> Fault {
    Fault::sent(crate::NodeErrorKind::ConnectionLost, None)
}

fn end(table: &PendingTable, id: MessageId) -> Option<Vec<RawReply>> {
    table.end(id, Entry::take_replies)
}

pub(super) fn reply(table: &PendingTable, id: MessageId, ordinal: u32) -> bool {
    table.deliver(id, Ordinal(ordinal), || Incoming::Reply(Payload::default()), Instant::now()).is_ok()
}

#[test]
fn late_reply_is_ignored_after_slot_reuse() {
    let table = PendingTable::new(Initiator::Client);
    let old = register_sent(&table);
    assert!(reply(&table, old, 0));
    end(&table, old).unwrap();

    let new = register(&table);
    assert_eq!(PendingTable::slot_index(old), PendingTable::slot_index(new));
    assert_ne!(old, new);

    assert!(table.mark_sent(new, Ordinal(1), Epoch(1)));
    assert!(!reply(&table, old, 1));
    assert!(end(&table, old).is_none());
    assert!(reply(&table, new, 1));
    assert_eq!(table.calls_in_flight(), 1);
}

#[test]
fn freeing_pages_preserves_unique_ids_and_live_calls() {
    let table = PendingTable::new(Initiator::Client);
    let mut issued = std::collections::HashSet::new();

    for round in 1..=3 {
        let begin = |entry: &mut Entry| entry.begin(None, Mode::Each, Instant::now());
        let burst: Vec<_> = (0..2 * PERMANENT_SLOTS).map(|_| table.register(begin).unwrap()).collect();
        let long_lived = register(&table);

        for id in burst {
            assert!(issued.insert(id));
            assert!(end(&table, id).is_some());
        }

        assert!(table.lock_slot(PERMANENT_SLOTS).is_none());
        assert!(table.awaits_answer(long_lived, Ordinal(0)));
        assert_eq!(table.unanswered_calls_by_channel()[&Ordinal(0)], round);
    }
}

#[test]
fn ignores_replies_with_unknown_ids() {
    let table = PendingTable::new(Initiator::Client);
    let id = register_sent(&table);

    for wrong in [
        MessageId::from_wire(0),
        MessageId::from_wire(u64::MAX),
        MessageId::from_wire(id.to_wire() + 1),
        MessageId::from_wire(id.to_wire() | ONE_WAY << SLOT_BITS),
        MessageId::new(Initiator::Server, id.sequence()),
        table.next_one_way_id(),
    ] {
        assert!(!reply(&table, wrong, 0), "{wrong}");
    }

    assert!(!reply(&table, id, 7), "accepted a reply from a node that was not called");
    assert!(reply(&table, id, 0));
}

#[test]
fn broken_stream_fails_only_its_own_requests() {
    let table = PendingTable::new(Initiator::Client);
    let queued = register(&table);
    let [sent, resent] = [(); 2].map(|()| register_sent(&table));
    assert!(table.mark_sent(resent, Ordinal(0), Epoch(2)));

    table.fail_sent(&table.all_calls(), Ordinal(0), Epoch(1), &lost());

    let failed = |id| !table.awaits_answer(id, Ordinal(0));
    assert_eq!([queued, sent, resent].map(failed), [false, true, false]);
}

#[test]
fn counts_unanswered_calls_per_channel() {
    let table = PendingTable::new(Initiator::Client);
    let unanswered = || table.unanswered_calls_by_channel().iter().copied().collect::<Vec<_>>();
    assert_eq!(unanswered(), []);

    let _unanswered_by_both = register_sent(&table);
    let answered_by_one = register(&table);
    let ended = register(&table);
    assert!(table.mark_sent(answered_by_one, Ordinal(1), Epoch(1)));
    assert!(reply(&table, answered_by_one, 1));
    end(&table, ended).unwrap();

    assert_eq!(unanswered(), [(Ordinal(0), 2), (Ordinal(1), 1)]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_calls_returns_when_last_call_finishes() {
    use std::time::Duration;
    const STEP: Duration = Duration::from_millis(777);

    let table = PendingTable::new(Initiator::Client);
    for outcome in ["reply", "failure", "end", "deadline"] {
        let start = Instant::now();
        let [first, last] = [(); 2].map(|()| register_sent(&table));
        table.with_entry(last, |entry| entry.set_deadline((outcome == "deadline").then(|| start + 2 * STEP)));

        let answers = async {
            tokio::time::sleep(STEP).await;
            assert!(reply(&table, first, 0));
            tokio::time::sleep(STEP).await;
            match outcome {
                "reply" => assert!(reply(&table, last, 0)),
                "failure" => assert!(table.time_out_attempt(last, Ordinal(0))),
                "end" => assert!(end(&table, last).is_some()),
                _ => {}
            }
        };
        let waiter = async {
            let waiting = table.wait_for_calls(|entry| entry.awaits_reply_on_stream(Ordinal(0), Epoch(1)));
            let _ = timeout_at(start + 3 * STEP, waiting).await;
            start.elapsed()
        };
        let ((), elapsed) = tokio::join!(answers, waiter);

        assert_eq!(elapsed, 2 * STEP, "{outcome}");
    }
}

/// A request ends exactly once, even if several threads race to end it (I1).
#[test]
fn racing_reply_and_failure_end_request_once() {
    let table = PendingTable::new(Initiator::Client);
    for _ in 0..2_000 {
        let id = register_sent(&table);
        let ended = AtomicUsize::new(0);

        std::thread::scope(|scope| {
            scope.spawn(|| ended.fetch_add(usize::from(reply(&table, id, 0)), Relaxed));
            scope.spawn(|| ended.fetch_add(usize::from(table.fail(id, Ordinal(0), lost())), Relaxed));
        });

        assert_eq!(ended.into_inner(), 1);
        assert_eq!(end(&table, id).unwrap().len(), 1);
    }

    assert_eq!(table.calls_in_flight(), 0);
}

#[test]
fn slot_indices_map_to_consecutive_segment_offsets() {
    let mut expected = (0, 0);
    for index in 0..MAX_SLOTS {
        assert_eq!(segment_and_offset(index), expected);
        expected.1 += 1;
        if expected.1 == SEGMENT_SLOTS as usize {
            expected = (expected.0 + 1, 0);
        }
    }
    assert_eq!(segment_and_offset(PERMANENT_SLOTS), (SEGMENT_COUNT, 0));
}

#[test]
fn pruning_keeps_only_unanswered_calls_on_the_stream() {
    for calls_of_other_streams in [0, 5_000] {
        let table = PendingTable::new(Initiator::Client);
        let mut sent = SentCalls::default();
        let mut waiting = Vec::new();
        for _ in 0..calls_of_other_streams {
            table.register(|entry| entry.begin(None, Mode::Each, Instant::now())).unwrap();
        }
        for number in 0..100 {
            let id = register_sent(&table);
            sent.add(id);
            if number % 10 == 9 {
                waiting.push(id);
            } else {
                end(&table, id).unwrap();
            }
        }

        sent.prune(&table, Ordinal(0), Epoch(1));

        assert_eq!(sent.slots.len(), waiting.len());
        table.fail_sent(&sent, Ordinal(0), Epoch(1), &lost());
        assert!(waiting.iter().all(|id| !table.awaits_answer(*id, Ordinal(0))));
    }
}
