//! The FIFO queue of a stream's requests that are waiting for their turn. This module uses no clock and no
//! I/O.

use std::collections::{HashMap, VecDeque};
use std::mem;

use bytes::Bytes;
use tokio::time::Instant;

use crate::id::MessageId;
use crate::link::router::serving::{Request, RequestContent};
use crate::util::alarm::earlier;

/// With this many waiting requests, the queue counts as crowded.
const CROWD: usize = 1024;
/// The largest capacity, in requests, that a queue keeps allocated once it is empty. The stream's
/// flow-control window limits how many requests can wait.
const MAX_KEPT: usize = 4096;
/// A queue with more requests than this uses an index to find the request to cancel.
const MAX_SCANNED: usize = 64;
/// How many bytes of other messages the waiting requests may keep in memory, in addition to a multiple of
/// their own size. A request is a slice of a receive buffer, so it keeps the whole buffer alive.
const MAX_WASTED: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct TurnQueue {
    requests: VecDeque<Request>,
    bytes: usize,
    /// How many requests have been popped.
    popped: u64,
    /// Maps each request's id to the number of requests that came before it. Built on first use, and kept
    /// until the queue is emptied or compacted.
    index: Option<HashMap<MessageId, u64>>,
    /// How many cancelled requests still occupy a slot.
    cancelled: usize,
    /// The bytes of other messages that stay in memory only because they share a buffer with a waiting
    /// request.
    wasted: usize,
    /// How many requests at the front of the queue have been copied into their own allocations.
    owned: usize,
    /// A lower bound on the deadlines of the waiting requests. It may be the deadline of a request that is no
    /// longer queued.
    earliest_deadline: Option<Instant>,
    /// The earliest time at which a request will have waited for half of its timeout. Cleared once a long
    /// wait is detected.
    earliest_half_time: Option<Instant>,
}

impl TurnQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the number of waiting requests, excluding cancelled ones.
    pub(crate) fn len(&self) -> usize {
        self.requests.len() - self.cancelled
    }

    /// Returns the total size of the waiting requests.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the newest request.
    pub(crate) fn newest_bytes(&self) -> usize {
        let is_live = |request: &&Request| !matches!(request.content, RequestContent::Cancelled);
        self.requests.iter().rfind(is_live).map_or(0, |request| request.size)
    }

    /// Returns the next time at which a request may expire or reach half of its timeout.
    pub(crate) fn next_check(&self) -> Option<Instant> {
        earlier(self.earliest_deadline, self.earliest_half_time)
    }

    /// Returns whether any request has waited for half of its timeout. If so, clears `earliest_half_time`, so
    /// that the requests already in the queue do not trigger another check.
    pub(crate) fn find_long_wait(&mut self, now: Instant) -> bool {
        let mut earliest = None;
        for request in &self.requests {
            earliest = earlier(earliest, half_time(request));
        }

        self.earliest_half_time = earliest.filter(|earliest| now < *earliest);
        earliest.is_some_and(|earliest| now >= earliest)
    }

    /// Returns whether the queue is crowded, so that further requests should wait elsewhere if they can.
    pub(crate) fn has_too_many_waiting_requests(&self) -> bool {
        self.requests.len() >= CROWD
    }

    pub(crate) fn push(&mut self, request: Request) {
        if let Some(index) = &mut self.index {
            index.insert(request.id, self.popped + self.requests.len() as u64);
        }

        self.earliest_deadline = earlier(self.earliest_deadline, request.deadline);
        self.earliest_half_time = earlier(self.earliest_half_time, half_time(&request));
        self.bytes += request.size;
        self.requests.push_back(request);
    }

    /// Removes and returns the next request that has not been cancelled.
    pub(crate) fn pop(&mut self) -> Option<Request> {
        loop {
            let request = self.requests.pop_front()?;
            self.popped += 1;
            self.bytes -= request.size;
            self.owned = self.owned.saturating_sub(1);

            let cancelled = matches!(request.content, RequestContent::Cancelled);
            self.cancelled -= usize::from(cancelled);
            if let Some(index) = &mut self.index
                && index.get(&request.id) == Some(&(self.popped - 1))
            {
                index.remove(&request.id);
            }

            if self.requests.is_empty() {
                debug_assert_eq!(self.bytes, 0, "left over in an empty queue");
                debug_assert_eq!(self.cancelled, 0, "left over in an empty queue");
                self.wasted = 0;
                self.index = None;
                if self.requests.capacity() > MAX_KEPT {
                    self.requests = VecDeque::new();
                }
            }

            if !cancelled {
                return Some(request);
            }
        }
    }

    /// Cancels a waiting request, passing it to `on_cancel` first. Returns `false` if the request is not in
    /// the queue.
    pub(crate) fn cancel(&mut self, id: MessageId, on_cancel: impl FnOnce(&Request)) -> bool {
        let Some(position) = self.position(id) else { return false };
        let request = &mut self.requests[position];
        if matches!(request.content, RequestContent::Cancelled) {
            return false;
        }

        on_cancel(request);
        let size = vacate(request);
        self.bytes -= size;
        self.cancelled += 1;
        self.record_non_request_bytes(size);
        true
    }

    /// Removes the requests whose deadlines have passed by `now`, except those for which `answer` returns
    /// false.
    pub(crate) fn expire(&mut self, now: Instant, mut answer: impl FnMut(&Request) -> bool) {
        let mut freed = 0;
        let mut earliest = None;
        for request in &mut self.requests {
            if request.deadline.is_some_and(|deadline| deadline <= now) && answer(request) {
                freed += vacate(request);
                self.cancelled += 1;
            } else {
                earliest = earlier(earliest, request.deadline);
            }
        }

        self.bytes -= freed;
        self.earliest_deadline = earliest;
        self.record_non_request_bytes(freed);
    }

    /// Records received bytes that are not part of any waiting request.
    pub(crate) fn record_non_request_bytes(&mut self, bytes: usize) {
        if self.requests.is_empty() {
            return;
        }

        self.wasted += bytes;
        let is_mostly_cancelled = self.cancelled > MAX_SCANNED && 2 * self.cancelled > self.requests.len();
        let is_all_cancelled = self.cancelled == self.requests.len();
        if is_mostly_cancelled || is_all_cancelled || self.wasted > MAX_WASTED + 4 * self.bytes {
            self.compact();
        }
    }

    /// Frees wasted memory by removing cancelled requests and copying the others out of their shared buffers.
    /// This is cheap, because it runs rarely and copies each request at most once.
    fn compact(&mut self) {
        for request in self.requests.iter_mut().skip(self.owned) {
            if let RequestContent::Received(message) = &mut request.content {
                *message = Bytes::copy_from_slice(message);
            }
        }

        self.requests.retain(|request| !matches!(request.content, RequestContent::Cancelled));

        self.owned = self.requests.len();
        self.cancelled = 0;
        self.wasted = 0;
        self.index = None;
        debug_assert_eq!(self.bytes, self.requests.iter().map(|request| request.size).sum::<usize>());
    }

    /// Drops every request after the last one whose method matches `predicate`, or all requests if none
    /// matches.
    pub(crate) fn truncate_after_last(&mut self, predicate: impl Fn(&str) -> bool) {
        let is_match = |request: &Request| {
            !matches!(request.content, RequestContent::Cancelled) && predicate(request.content.method())
        };
        let kept = self.requests.iter().rposition(is_match).map_or(0, |last| last + 1);

        for request in self.requests.iter_mut().skip(kept) {
            self.bytes -= vacate(request);
        }
        self.compact();
    }

    fn position(&mut self, id: MessageId) -> Option<usize> {
        if self.index.is_none() && self.requests.len() <= MAX_SCANNED {
            // All attempts of a call share one id, and all but the last have been cancelled, so search from
            // the back.
            return self.requests.iter().rposition(|request| request.id == id);
        }

        let popped = self.popped;
        let requests = &self.requests;
        let index = self.index.get_or_insert_with(|| {
            let mut index = HashMap::with_capacity(requests.len());
            for (request, before) in requests.iter().zip(popped..) {
                index.insert(request.id, before);
            }
            index
        });
        index.get(&id).map(|before| (before - popped) as usize)
    }
}

fn half_time(request: &Request) -> Option<Instant> {
    Some(request.received_at + (request.deadline? - request.received_at) / 2)
}

/// Drops a request's content, but leaves its slot in the queue. Returns the number of bytes freed.
fn vacate(request: &mut Request) -> usize {
    request.content = RequestContent::Cancelled;
    request.deadline = None;
    mem::take(&mut request.size)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::id::Initiator;

    fn id(number: u64) -> MessageId {
        MessageId::new(Initiator::Client, number)
    }

    fn request(number: u64) -> Request {
        let content = RequestContent::Received(Bytes::new());
        Request {
            id: id(number),
            content,
            size: number as usize % 7,
            received_at: Instant::now(),
            deadline: None,
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Push,
        Pop,
        Cancel(u64),
        Waste(usize),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => Just(Step::Push),
            3 => Just(Step::Pop),
            2 => (0..400_u64).prop_map(Step::Cancel),
            1 => (0..1_usize << 19).prop_map(Step::Waste),
        ];
        prop::collection::vec(step, 0..600)
    }

    /// The first request stays at the front, while 90% of the requests behind it are cancelled.
    #[test]
    fn cancelled_requests_do_not_accumulate() {
        let mut waiting = TurnQueue::default();
        waiting.push(request(0));

        for number in 1..100_000 {
            waiting.push(request(number));
            if number % 10 != 0 {
                assert!(waiting.cancel(id(number), |_| {}));
            }
        }

        assert!(waiting.requests.len() < 25_000, "{} slots for 10,000 requests", waiting.requests.len());
        assert!((0..10_000).all(|number| waiting.pop().is_some_and(|request| request.id == id(10 * number))));
        assert!(waiting.pop().is_none());
    }

    #[test]
    fn compaction_releases_shared_receive_buffer() {
        let piece = Bytes::from([8, 1].repeat(1 << 19));
        let mut waiting = TurnQueue::default();
        for number in 0..10 {
            let content = RequestContent::Received(piece.slice(..10));
            waiting.push(Request { content, ..request(number) });
        }
        assert!(!piece.is_unique());

        waiting.record_non_request_bytes(2 << 20);
        assert!(piece.is_unique(), "100 bytes of requests still keep a 1 MiB buffer alive");
    }

    #[test]
    fn expire_removes_answered_requests_from_any_position() {
        let mut waiting = TurnQueue::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (number, seconds) in [(1, None), (2, Some(9)), (3, Some(1)), (4, Some(2)), (5, Some(5))] {
            waiting.push(Request { deadline: seconds.map(at), ..request(number) });
        }

        // Requests 3 and 4 have expired, but only request 3 is answered.
        waiting.expire(at(2), |request| request.id == id(3));
        assert_eq!(waiting.bytes(), 1 + 2 + 4 + 5);
        assert_eq!(waiting.earliest_deadline, Some(at(2)));

        waiting.expire(at(5), |_| true);
        assert_eq!(waiting.bytes(), 1 + 2);
        assert_eq!(waiting.earliest_deadline, Some(at(9)));

        assert_eq!(std::iter::from_fn(|| Some(waiting.pop()?.id)).collect::<Vec<_>>(), [id(1), id(2)]);
    }

    proptest! {
        #[test]
        fn pops_uncancelled_requests_in_order(pushed in 0..300_u64, steps in steps()) {
            let mut waiting = TurnQueue::default();
            let mut model = VecDeque::new();
            let mut next = 0;

            let steps = std::iter::repeat_n(Step::Push, pushed as usize).chain(steps);
            for step in steps {
                match step {
                    Step::Push => {
                        waiting.push(request(next));
                        model.push_back(next);
                        next += 1;
                    }
                    Step::Pop => prop_assert_eq!(waiting.pop().map(|request| request.id), model.pop_front().map(id)),
                    Step::Cancel(number) => {
                        let found = model.iter().position(|&queued| queued == number);
                        prop_assert_eq!(waiting.cancel(id(number), |_| {}), found.is_some());
                        found.and_then(|position| model.remove(position));
                    }
                    Step::Waste(bytes) => waiting.record_non_request_bytes(bytes),
                }

                prop_assert_eq!(waiting.len(), model.len());
                prop_assert_eq!(waiting.bytes(), model.iter().map(|number| *number as usize % 7).sum::<usize>());
            }

            let rest: Vec<_> = std::iter::from_fn(|| waiting.pop().map(|request| request.id)).collect();
            prop_assert_eq!(rest, model.into_iter().map(id).collect::<Vec<_>>());
            prop_assert!(waiting.is_empty());
        }
    }
}
