use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::backlog::Detach;
use crate::backlog::budget::MIN_CHECK_DELAY;
use crate::id::Initiator;

/// Creates a one-way message, which the queue will hold.
fn request(id: u64, len: usize) -> Outgoing {
    let body = Body::encode(len, |buf| buf.resize(len, id as u8));
    Outgoing {
        deadline: Some(Instant::now() + Duration::from_secs(1)),
        overflow: Overflow::Fail,
        ..Outgoing::new(client(id), body, Awaits::Nothing)
    }
}

/// Creates a request that its call holds.
fn call(id: u64) -> Outgoing {
    Outgoing { awaits: Awaits::Reply, overflow: Overflow::Wait, ..request(id, 1) }
}

fn client(id: u64) -> MessageId {
    MessageId::new(Initiator::Client, id)
}

/// Empties the queue, and returns the ids of its requests.
fn ids(queue: &mut Queue) -> Vec<u64> {
    std::iter::from_fn(|| queue.pop()).map(|request| request.id.sequence()).collect()
}

/// Returns the queued requests, skipping tombstones.
fn waiting(queue: &Queue) -> impl Iterator<Item = &Outgoing> {
    queue.backlog.work.requests.iter().filter(|request| request.holder != Holder::Nobody)
}

/// Creates a queue with room for the given number of short requests.
fn room_for(messages: usize) -> Queue {
    Queue::new(messages * request(1, 1).memory_size())
}

fn offer(queue: &mut Queue, mut request: Outgoing) -> Push {
    queue.push(&mut request, Instant::now())
}

fn push(queue: &mut Queue, request: Outgoing) -> bool {
    matches!(offer(queue, request), Push::Queued(_))
}

/// Offers a message with `DropOldest`, and returns the id of the dropped message.
fn drop_oldest_for(queue: &mut Queue, id: u64) -> u64 {
    let newest = Outgoing { overflow: Overflow::DropOldest, ..request(id, 1) };
    let Push::Dropped(dropped, _) = offer(queue, newest) else { panic!("not dropped") };
    dropped[0].id.sequence()
}

fn unsent(id: u64, is_needed: bool) -> UnsentRequest {
    let awaits = if is_needed { Awaits::Nothing } else { Awaits::NoLonger };
    UnsentRequest { id: client(id), place: None, awaits, call_needs_node: is_needed, started: Instant::now() }
}

fn leave(queue: &mut Queue, id: u64) -> Detach {
    queue.detach(unsent(id, false), Waker::noop(), Instant::now())
}

/// Creates a queue with `calls` requests, and fills its backlog by detaching the first `room` of them.
fn full_queue(room: u64, calls: u64) -> Queue {
    let mut queue = room_for(room as usize);
    assert!((1..=calls).all(|id| push(&mut queue, call(id))));
    assert!((1..=room).all(|id| leave(&mut queue, id) == Detach::Accepted));
    queue
}

/// Checks the budget periodically, like the timer, until the node lags. Returns the time and the number of
/// calls woken.
fn wait_until_lagging(queue: &mut Queue, mut now: Instant) -> (Instant, usize) {
    for _ in 0..1_000 {
        now += MIN_CHECK_DELAY;
        let check = queue.backlog.check(now);
        if check.lag_change == Some(true) {
            return (now, check.woken.len());
        }
    }
    panic!("the node does not lag");
}

fn has_caught_up(queue: &mut Queue, now: Instant) -> bool {
    queue.backlog.check(now).lag_change == Some(false)
}

#[test]
fn one_oversized_request_is_taken_when_nothing_waits() {
    let mut queue = Queue::new(100);
    assert!(push(&mut queue, request(1, 1_000)) && !push(&mut queue, request(2, 1)));
    assert_eq!(ids(&mut queue), [1]);
}

#[test]
fn drop_oldest_spares_what_calls_have_left() {
    let mut queue = room_for(3);
    assert!(push(&mut queue, call(1)));
    assert_eq!(leave(&mut queue, 1), Detach::Accepted);
    assert!(push(&mut queue, request(2, 1)) && push(&mut queue, request(3, 1)));

    assert_eq!([4, 5].map(|id| drop_oldest_for(&mut queue, id)), [2, 3]);
    assert_eq!(ids(&mut queue), [1, 4, 5]);
}

#[test]
fn drop_oldest_drops_itself_when_nothing_else_may_go() {
    let mut queue = full_queue(1, 1);
    assert_eq!(drop_oldest_for(&mut queue, 2), 2);
    assert_eq!((ids(&mut queue), queue.missed_one_way_count()), (vec![1], 1));
}

/// A message that had to wait for room keeps its place in the queue, so it is still dropped before newer
/// ones.
#[test]
fn drop_oldest_finds_what_has_waited_for_room() {
    let mut queue = room_for(2);
    let waits = Outgoing { overflow: Overflow::Wait, awaits: Awaits::Handover, ..request(2, 1) };
    assert!(push(&mut queue, request(1, 1)) && push(&mut queue, waits) && push(&mut queue, request(3, 1)));
    let left = unsent(2, true);
    assert_eq!(queue.detach(left, Waker::noop(), Instant::now()), Detach::Blocked);

    assert_eq!([4, 5].map(|id| drop_oldest_for(&mut queue, id)), [1, 3]);

    assert!(queue.withdraw(client(4), None));
    assert_eq!(queue.unblock_calls().len(), 1);
    assert_eq!(drop_oldest_for(&mut queue, 6), 2);
}

/// A running call's request always fits. Detaching it requires room in the backlog, and calls wait for that
/// room in order.
#[test]
fn what_calls_leave_behind_waits_for_room() {
    let mut queue = full_queue(1, 5);
    assert!((2..=5).all(|id| leave(&mut queue, id) == Detach::Blocked));
    assert!(queue.unblock_calls().is_empty());

    // Withdraw one request and send another, which makes room for the next blocked call.
    assert!(queue.withdraw(client(2), None));
    assert_eq!(queue.pop().unwrap().id, client(1));
    assert_eq!(queue.unblock_calls().len(), 2);
    assert_eq!(leave(&mut queue, 3), Detach::Accepted);
    assert_eq!(leave(&mut queue, 4), Detach::Blocked);
    assert_eq!(ids(&mut queue), [3, 4, 5]);
    assert_eq!(queue.unblock_calls().len(), 2);
    assert_eq!((queue.counts().failed, queue.missed_one_way_count()), (1, 0));
}

/// A stalled node misses the requests that calls try to detach, but none that a call is still waiting for.
#[test]
fn a_node_that_lags_is_left_behind() {
    let now = Instant::now();
    let mut queue = full_queue(1, 4);
    assert_eq!(leave(&mut queue, 2), Detach::Blocked);

    let (since, woken) = wait_until_lagging(&mut queue, now);
    assert!(woken == 1 && queue.backlog.budget.is_lagging());
    assert!(queue.backlog.check(since + MIN_CHECK_DELAY).lag_change.is_none());
    assert_eq!(leave(&mut queue, 2), Detach::Dropped);
    assert_eq!(leave(&mut queue, 3), Detach::Dropped);

    let later = now + Duration::from_secs(60);
    assert!(!has_caught_up(&mut queue, later));
    assert_eq!(queue.pop().unwrap().id, client(1));
    assert!(!has_caught_up(&mut queue, since + MIN_CHECK_DELAY), "a moment ago");
    assert!(has_caught_up(&mut queue, later) && !queue.backlog.budget.is_lagging());
    assert_eq!(leave(&mut queue, 4), Detach::Accepted);
    assert_eq!(ids(&mut queue), [4]);
}

#[test]
fn a_node_that_has_just_lagged_lags_again_before_small_requests_block_a_call() {
    const TIME_PER_CALL: Duration = Duration::from_micros(10);

    let (mut queue, mut next_id) = (room_for(20_000), 0..);

    // Makes calls until one is not accepted. Returns the number accepted, the last call's outcome, and the
    // time.
    let mut fill = |queue: &mut Queue, mut now: Instant| {
        for (accepted, id) in next_id.by_ref().enumerate() {
            assert!(push(queue, Outgoing { deadline: None, ..call(id) }));
            let request = UnsentRequest { started: now, ..unsent(id, false) };
            now += TIME_PER_CALL;
            match queue.detach(request, Waker::noop(), now) {
                Detach::Accepted => _ = queue.backlog.settle(|| now),
                outcome => return (accepted, outcome, now),
            }
        }
        unreachable!()
    };

    let (accepted, outcome, now) = fill(&mut queue, Instant::now());
    assert_eq!((accepted, outcome), (20_000, Detach::Blocked));

    let (since, _) = wait_until_lagging(&mut queue, now);
    ids(&mut queue);
    queue.unblock_calls();
    let now = since + Duration::from_secs(1);
    assert!(has_caught_up(&mut queue, now));

    // The first request beyond 16,384 starts the last 20 ms of the node's budget, during which 2,000 more
    // calls are made.
    let (accepted, outcome, _) = fill(&mut queue, now);
    assert_eq!((accepted, outcome), (16_384 + 1 + 2_000, Detach::Dropped));
}

/// The node stalls right after making room for some, but not all, of the blocked calls.
#[test]
fn a_node_that_stops_between_two_calls_is_left_behind() {
    let (now, mut queue) = (Instant::now(), full_queue(4, 10));
    assert!((5..=10).all(|id| leave(&mut queue, id) == Detach::Blocked));

    let mut taken = VecDeque::new();
    queue.take(3 * call(1).len(), &mut taken, now);
    assert_eq!((taken.len(), queue.unblock_calls().len()), (3, 3));
    assert_eq!(wait_until_lagging(&mut queue, now).1, 3);
    assert!(queue.backlog.budget.is_lagging());
}

/// One-way messages refill the queue as fast as the node drains it, so the queue is never empty.
#[test]
fn a_node_catches_up_behind_a_stream_of_one_way_messages() {
    let (now, mut queue) = (Instant::now(), full_queue(4, 5));
    assert_eq!(leave(&mut queue, 5), Detach::Blocked);
    assert_eq!(wait_until_lagging(&mut queue, now).1, 1);
    let (mut taken, later) = (VecDeque::new(), now + Duration::from_secs(60));
    for id in 6..=9 {
        assert!(!has_caught_up(&mut queue, later), "{} taken", taken.len());
        let mut next = VecDeque::new();
        queue.take(call(1).len(), &mut next, now);
        taken.extend(next);
        assert!(push(&mut queue, request(id, 1)));
    }

    assert!(taken.len() == 4 && has_caught_up(&mut queue, later));
}

/// The ledger already counts missed call requests, so the queue must not count them again.
#[test]
fn an_expired_straggler_is_not_counted_as_missed_by_the_queue() {
    let (mut queue, now) = (room_for(4), Instant::now());
    assert!((1..=2).all(|id| push(&mut queue, call(id))));
    let sent = queue.pop().unwrap();
    queue.requeue([sent].into_iter());
    assert!((1..=2).all(|id| leave(&mut queue, id) == Detach::Accepted));

    queue.expire(now + Duration::from_secs(60));

    assert_eq!((queue.counts().failed, queue.missed_one_way_count()), (2, 0));
}

/// If a message fails before its sender tries to detach it, the sender must still learn of the failure.
#[test]
fn a_message_that_fails_before_it_is_left_behind_is_missed() {
    let mut queue = room_for(4);
    assert!(push(&mut queue, Outgoing { overflow: Overflow::Wait, ..request(1, 1) }));
    queue.start_failing_fast(None);

    let left = UnsentRequest { place: Some(Place::after(0)), ..unsent(1, true) };
    assert_eq!(
        [(); 2].map(|()| queue.detach(left, Waker::noop(), Instant::now())),
        [Detach::Dropped, Detach::Accepted]
    );
}

/// Blocked calls must be cleaned up even if the node never takes a request.
#[test]
fn calls_that_no_longer_wait_for_room_are_forgotten() {
    let (mut queue, now) = (room_for(1), Instant::now());
    assert!(push(&mut queue, request(1, 1)));

    for id in 2..=10_000 {
        assert!(push(&mut queue, call(id)));
        // No time passes, so the node does not begin to lag.
        let unsent = UnsentRequest { started: now, ..unsent(id, false) };
        assert_eq!(queue.detach(unsent, Waker::noop(), now), Detach::Blocked);
        assert!(queue.withdraw(client(id), None));
    }

    assert!(queue.backlog.is_at_rest(Instant::now() + Duration::from_secs(60)), "no call waits");
}

#[test]
fn requests_that_come_too_late_make_room_for_calls_that_need_the_node() {
    let (mut queue, now) = (room_for(1), Instant::now());
    assert!(push(&mut queue, request(1, 1)) && push(&mut queue, Outgoing { deadline: None, ..call(2) }));
    let left = unsent(2, true);
    assert_eq!(queue.detach(left, Waker::noop(), now), Detach::Blocked);

    for (later, woken) in [(Duration::ZERO, 0), (Duration::from_secs(2), 1)] {
        queue.expire_if_due(now + later);
        assert_eq!(queue.unblock_calls().len(), woken);
    }

    assert_eq!(ids(&mut queue), [2]);
}

/// Withdrawing a request must be cheap however long the queue is, and must free the request's memory.
#[test]
fn withdrawn_requests_leave_no_trace() {
    let mut queue = Queue::new(1 << 30);
    for id in 1..=10_000 {
        assert!(push(&mut queue, request(id, 100)));
    }

    for id in 10_001..=200_000 {
        assert!(push(&mut queue, call(id)) && push(&mut queue, call(id + 1_000_000)));
        assert!(queue.withdraw(client(id), None) && queue.withdraw(client(id + 1_000_000), None));
    }

    let kept = queue.backlog.work.requests.len();
    assert!(kept < 10_200, "{kept}");
    assert_eq!(ids(&mut queue), (1..=10_000).collect::<Vec<_>>());
}

#[test]
fn expired_requests_behind_a_lasting_one_make_room() {
    let mut queue = room_for(3);
    let now = Instant::now();
    queue.push(&mut Outgoing { deadline: None, ..request(1, 1) }, now);
    queue.push(&mut request(2, 1), now);
    queue.push(&mut request(3, 1), now);

    assert!(matches!(queue.push(&mut request(4, 1), now + Duration::from_secs(10)), Push::Queued(_)));
    assert_eq!(queue.missed_one_way_count(), 2);
}

#[test]
fn what_is_sent_again_comes_before_what_is_new() {
    let mut queue = Queue::new(DEFAULT_LIMIT);
    for id in 1..=4 {
        offer(&mut queue, request(id, 1));
    }
    let sent: Vec<_> = (0..3).filter_map(|_| queue.pop()).collect();
    offer(&mut queue, request(5, 1));

    queue.requeue(sent.into_iter().skip(1));

    assert_eq!(ids(&mut queue), [2, 3, 4, 5]);
}

#[test]
fn a_node_that_is_down_keeps_only_what_wants_to_wait() {
    let mut queue = Queue::new(DEFAULT_LIMIT);
    offer(&mut queue, request(1, 1));
    offer(&mut queue, Outgoing { wait_for_ready: true, ..request(2, 1) });

    let failed = queue.start_failing_fast(None);
    assert_eq!(failed.iter().map(|request| request.id.sequence()).collect::<Vec<_>>(), [1]);
    assert!(matches!(offer(&mut queue, request(3, 1)), Push::Refused(NodeErrorKind::Unavailable, _)));

    queue.resume_accepting();
    offer(&mut queue, request(4, 1));
    assert_eq!(ids(&mut queue), [2, 4]);
}

#[test]
fn a_closed_queue_takes_nothing_and_keeps_what_waits() {
    let mut queue = Queue::new(DEFAULT_LIMIT);
    offer(&mut queue, request(1, 1));

    queue.close(None);
    assert!(matches!(offer(&mut queue, request(2, 1)), Push::Refused(NodeErrorKind::Closed, _)));

    queue.resume_accepting();
    assert!(queue.is_closed());
    assert_eq!(ids(&mut queue), [1]);
}

#[test]
fn a_closed_queue_of_a_node_that_is_down_keeps_only_what_wants_to_wait() {
    let mut queue = Queue::new(DEFAULT_LIMIT);
    offer(&mut queue, request(1, 1));
    offer(&mut queue, Outgoing { wait_for_ready: true, ..request(2, 1) });
    queue.close(None);

    let failed = queue.start_failing_fast(None);

    assert_eq!(failed.iter().map(|request| request.id.sequence()).collect::<Vec<_>>(), [1]);
    assert!(queue.is_closed());
    assert_eq!(ids(&mut queue), [2]);
}

/// New requests do not wake a driver that is waiting for the peer's window, but all other events do.
#[test]
fn requests_do_not_wake_a_driver_that_waits_for_room() {
    let mut queue = Queue::new(DEFAULT_LIMIT);
    queue.park_until_window(Waker::noop());
    assert!(matches!(offer(&mut queue, request(1, 1)), Push::Queued(None)));
    assert!(queue.take_driver_waker().is_some());

    queue.park_until_window(Waker::noop());
    assert!(queue.close(None).is_some());

    let mut queue = Queue::new(DEFAULT_LIMIT);
    queue.park_until_window(Waker::noop());
    queue.unpark();
    queue.park(Waker::noop());
    assert!(matches!(offer(&mut queue, request(1, 1)), Push::Queued(Some(_))));
}

#[derive(Clone, Debug)]
enum Step {
    Push { len: usize, overflow: Overflow, wait_for_ready: bool, awaits: Awaits },
    Pop { room: usize, unsent: bool, requeue: bool },
    Withdraw(u64),
    Leave { id: u64, needed: bool },
    Judge,
    CatchUp,
    Down,
    Up,
    Clear,
}

fn step() -> impl Strategy<Value = Step> {
    let overflow = select(&[Overflow::Fail, Overflow::Wait, Overflow::DropNewest, Overflow::DropOldest]);
    let awaits = select(&[Awaits::Reply, Awaits::Handover, Awaits::Nothing]);
    prop_oneof![
        4 => (0..60_usize, overflow, any::<bool>(), awaits).prop_map(
            |(len, overflow, wait_for_ready, awaits)| Step::Push { len, overflow, wait_for_ready, awaits }
        ),
        3 => (0..60_usize, any::<bool>(), any::<bool>())
            .prop_map(|(room, unsent, requeue)| Step::Pop { room, unsent, requeue }),
        1 => (0..40_u64).prop_map(Step::Withdraw),
        3 => (0..40_u64, any::<bool>()).prop_map(|(id, needed)| Step::Leave { id, needed }),
        1 => Just(Step::Judge),
        1 => Just(Step::CatchUp),
        1 => Just(Step::Down),
        1 => Just(Step::Up),
        1 => Just(Step::Clear),
    ]
}

proptest! {
    /// After any sequence of steps, the counts add up, the limits hold, and the queued requests are in order
    /// (G6).
    #[test]
    fn counts_add_up_and_bounds_hold(steps in prop::collection::vec(step(), 0..200)) {
        let limit = 8 * request(1, 20).memory_size();
        let (mut queue, mut now) = (Queue::new(limit), Instant::now());
        let (mut next, mut requeued) = (0, false);

        for step in steps {
            match step {
                Step::Push { len, overflow, wait_for_ready, awaits } => {
                    next += 1;
                    offer(&mut queue, Outgoing { awaits, overflow, wait_for_ready, ..request(next, len) });
                }
                Step::Pop { room, unsent, requeue } => {
                    let mut taken = VecDeque::new();
                    let mut copied = queue.take(room, &mut taken, now);
                    let bytes: usize = taken.iter().map(Outgoing::len).sum();
                    prop_assert!(bytes <= room || taken.len() == 1);
                    prop_assert!(taken.iter().map(|request| request.id).is_sorted());

                    for request in &mut taken {
                        let message = match &request.body {
                            Body::Shared(message) => message.clone(),
                            _ => copied.split_to(request.copied_len()).freeze(),
                        };
                        prop_assert!(message.iter().all(|byte| *byte == request.id.sequence() as u8));
                        request.body = Body::Shared(message);
                    }
                    prop_assert!(copied.is_empty());

                    prop_assert!(taken.iter().all(|request| request.is_past_deadline(now) == (request.holder == Holder::Nobody)));
                    taken.retain(|request| !request.is_past_deadline(now));
                    queue.unblock_calls();

                    if unsent {
                        // The calls end after their requests are dequeued, but before they are written.
                        for request in &taken {
                            prop_assert!(!queue.withdraw(request.id, request.place) && queue.fail_if_withdrawn(request.id));
                        }
                    } else if requeue {
                        requeued |= taken.iter().any(|request| request.holder == Holder::Queue);
                        queue.requeue(taken.into_iter());
                    }
                }
                Step::Withdraw(id) => {
                    queue.withdraw(client(id), None);
                }
                Step::Leave { id, needed } => {
                    let place = waiting(&queue).find(|request| request.id == client(id)).and_then(|request| request.place);
                    let left = UnsentRequest { place, awaits: Awaits::NoLonger, ..unsent(id, needed) };
                    let left = queue.detach(left, Waker::noop(), now);
                    prop_assert!(left != Detach::Dropped || !needed);
                }
                Step::Judge => {
                    now += 5 * MIN_CHECK_DELAY;
                    queue.backlog.check(now);
                }
                Step::CatchUp => {
                    now += Duration::from_secs(1);
                    queue.expire_if_due(now);
                    queue.backlog.check(now);
                }
                Step::Down => drop(queue.start_failing_fast(None)),
                Step::Up => queue.resume_accepting(),
                Step::Clear => drop(queue.clear()),
            }

            let counts = queue.counts();
            prop_assert_eq!(counts.offered, counts.sent + counts.dropped + counts.failed + counts.queued);

            let backlog = &queue.backlog.work;
            let held = || waiting(&queue).filter(|request| request.holder == Holder::Queue);
            let weight: usize = held().map(Outgoing::memory_size).sum();
            prop_assert_eq!(backlog.detached_bytes(), weight);
            prop_assert!(held().count() <= 1 || weight <= limit || requeued);

            prop_assert!(waiting(&queue).map(|request| request.id).is_sorted());
            prop_assert_eq!(backlog.copied_messages.len(), backlog.requests.iter().map(Outgoing::copied_len).sum::<usize>());
            prop_assert_eq!(counts.queued_bytes as usize, waiting(&queue).map(Outgoing::len).sum::<usize>());
            prop_assert_eq!(counts.queued as usize, backlog.len());
        }
    }
}
