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
fn a_late_reply_finds_nothing_although_its_slot_is_in_use_again() {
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
fn ids_stay_unique_and_calls_stay_in_flight_while_pages_are_freed() {
    let (table, mut given) = (PendingTable::new(Initiator::Client), std::collections::HashSet::new());

    for round in 1..=3 {
        let begin = |entry: &mut Entry| entry.begin(None, Mode::Each, Instant::now());
        let burst: Vec<_> = (0..2 * PERMANENT_SLOTS).map(|_| table.register(begin).unwrap()).collect();
        let lasting = register(&table);
        assert!(burst.iter().all(|id| given.insert(*id) && end(&table, *id).is_some()));
        assert!(table.lock_slot(PERMANENT_SLOTS).is_none() && table.awaits_answer(lasting, Ordinal(0)));
        assert_eq!(table.unanswered_calls_by_channel()[&Ordinal(0)], round);
    }
}

#[test]
fn ids_that_were_never_given_find_nothing() {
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

    assert!(!reply(&table, id, 7), "from a node that was not called");
    assert!(reply(&table, id, 0));
}

#[test]
fn only_what_was_sent_on_the_stream_that_broke_fails() {
    let table = PendingTable::new(Initiator::Client);
    let queued = register(&table);
    let [sent, resent] = [(); 2].map(|()| register_sent(&table));
    assert!(table.mark_sent(resent, Ordinal(0), Epoch(2)));

    table.fail_sent(&table.all_calls(), Ordinal(0), Epoch(1), &lost());

    let failed = |id| !table.awaits_answer(id, Ordinal(0));
    assert_eq!([queued, sent, resent].map(failed), [false, true, false]);
}

#[test]
fn each_node_owes_the_calls_that_it_was_asked() {
    let table = PendingTable::new(Initiator::Client);
    let owed = || table.unanswered_calls_by_channel().iter().copied().collect::<Vec<_>>();
    assert_eq!(owed(), []);
    let [_both, one, ended] = [register_sent(&table), register(&table), register(&table)];
    assert!(table.mark_sent(one, Ordinal(1), Epoch(1)) && reply(&table, one, 1));
    end(&table, ended).unwrap();

    assert_eq!(owed(), [(Ordinal(0), 2), (Ordinal(1), 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_calls_ends_with_the_last_reply_end_or_deadline() {
    use std::time::Duration;
    const STEP: Duration = Duration::from_millis(777);

    let table = PendingTable::new(Initiator::Client);
    for way in ["reply", "failure", "end", "deadline"] {
        let (start, [first, last]) = (Instant::now(), [(); 2].map(|()| register_sent(&table)));
        table.with_entry(last, |entry| entry.set_deadline((way == "deadline").then(|| start + 2 * STEP)));

        let answers = async {
            tokio::time::sleep(STEP).await;
            assert!(reply(&table, first, 0));
            tokio::time::sleep(STEP).await;
            match way {
                "reply" => assert!(reply(&table, last, 0)),
                "failure" => assert!(table.time_out_attempt(last, Ordinal(0))),
                "end" => assert!(end(&table, last).is_some()),
                _ => {}
            }
        };
        let waits = async {
            let waiting = table.wait_for_calls(|entry| entry.awaits_reply_on_stream(Ordinal(0), Epoch(1)));
            let _ = timeout_at(start + 3 * STEP, waiting).await;
            start.elapsed()
        };
        assert_eq!(tokio::join!(answers, waits).1, 2 * STEP, "{way}");
    }
}

/// A request ends exactly once, even if several threads race to end it (I1).
#[test]
fn exactly_one_of_many_ends_a_call() {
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
fn every_index_has_a_place_of_its_own() {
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
fn pruning_keeps_exactly_the_calls_that_wait_on_the_stream() {
    for calls_of_other_streams in [0, 5_000] {
        let (table, mut sent, mut waiting) =
            (PendingTable::new(Initiator::Client), SentCalls::default(), Vec::new());
        for _ in 0..calls_of_other_streams {
            table.register(|entry| entry.begin(None, Mode::Each, Instant::now())).unwrap();
        }
        for number in 0..100 {
            let id = register_sent(&table);
            sent.add(id);
            if number % 10 == 9 { waiting.push(id) } else { end(&table, id).map(drop).unwrap() }
        }

        sent.prune(&table, Ordinal(0), Epoch(1));

        assert_eq!(sent.slots.len(), waiting.len());
        table.fail_sent(&sent, Ordinal(0), Epoch(1), &lost());
        assert!(waiting.iter().all(|id| !table.awaits_answer(*id, Ordinal(0))));
    }
}
