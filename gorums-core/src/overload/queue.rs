//! Tracks the unanswered requests of a method with a latency target, to count those that form a queue.
//!
//! Not every unanswered request is queueing. It may be waiting for a lock or for a hung node, without holding up
//! any other request. A target allows only a few requests in the queue, so a handful of these would look like an
//! overload for as long as their timeouts last. Such a request shows itself by being *overtaken*: a later
//! request meets the target, and it is still unanswered long after its own target has passed.
//!
//! If the stuck requests get every call rejected, nothing can overtake them. A queue that has *stood still* for
//! long therefore causes no rejections until the next request arrives. That request is a *probe*: it either
//! overtakes the others, or shows that they really are a queue. Each probe doubles the time until the next, so
//! that probes cannot overload a node that has become very slow.

use std::time::Duration;

use tokio::time::Instant;

use crate::overload::admission::meter::{Outcome, Sample};
use crate::util::ordered::OrderedMap;

/// An overtaken request counts until it is this many targets old. Until then, it may just be slow, or be in a
/// queue that fast requests bypass. With half this value, cache hits can hide a long queue. With twice this value,
/// an overload may never end if one request in ten gets stuck. It is also how long a queue must stand still
/// before its first probe.
const STUCK_AFTER_TARGETS: u32 = 4;

/// A request's position in the order of arrival.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position(u64);

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// When each counted request arrived, by position.
    arrivals: OrderedMap<u64, Instant>,
    /// The number of requests, including the stuck ones.
    unanswered: usize,
    next_position: u64,
    /// The requests before this position have been overtaken.
    overtaken_before: u64,
    /// When a request last arrived, or ended with a sample that is not a miss.
    moved_at: Option<Instant>,
    /// The number of probes since the queue was empty, or a request met the target.
    failed_probes: u32,
}

impl Queue {
    pub(crate) fn push(&mut self, target: Duration, arrived: Instant) -> Position {
        if self.arrivals.is_empty() {
            self.failed_probes = 0;
        } else if self.is_due_for_probe(target, arrived) {
            self.failed_probes += 1;
        }

        let position = self.next_position;
        self.next_position += 1;
        self.unanswered += 1;
        self.arrivals.insert(position, arrived);
        self.moved_at = self.moved_at.max(Some(arrived));
        Position(position)
    }

    /// Stops counting a request. If it has met the target, it overtakes all earlier ones. `sample` is `None` if
    /// the request's outcome says nothing about the load.
    pub(crate) fn remove(
        &mut self,
        Position(position): Position,
        sample: Option<&Sample>,
        target: Option<Duration>,
    ) {
        self.arrivals.remove(&position);
        self.unanswered -= 1;

        let Some(answer) = sample.filter(|sample| sample.outcome != Outcome::Missed) else { return };
        self.moved_at = self.moved_at.max(Some(answer.ended));
        if target.is_some_and(|target| answer.meets(target)) {
            self.overtaken_before = self.overtaken_before.max(position);
            self.failed_probes = 0;
        }
    }

    /// Records that a request was answered without joining the queue. It overtakes all requests in the queue.
    pub(crate) fn record_bypass(&mut self) {
        self.overtaken_before = self.next_position;
        self.failed_probes = 0;
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered
    }

    /// Forgets the requests that are stuck, and returns the number of the others.
    pub(crate) fn count(&mut self, target: Duration, now: Instant) -> usize {
        let stuck_after = target.saturating_mul(STUCK_AFTER_TARGETS);
        while let Some(oldest) = self.arrivals.first_key()
            && oldest < self.overtaken_before
            && now - self.arrivals[&oldest] > stuck_after
        {
            self.arrivals.remove(&oldest);
        }
        self.arrivals.len()
    }

    /// Returns whether the queue has stood still for so long that calls should be admitted to probe it.
    pub(crate) fn is_due_for_probe(&self, target: Duration, now: Instant) -> bool {
        let targets = STUCK_AFTER_TARGETS.saturating_mul(2_u32.saturating_pow(self.failed_probes));
        self.moved_at.is_some_and(|moved_at| now - moved_at > target.saturating_mul(targets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Duration = Duration::from_millis(60);

    fn answer(queue: &mut Queue, position: Position, arrived: Instant, latency: Duration) {
        let (ended, deadline) = (arrived + latency, arrived + TARGET * 1_000);
        let sample = Sample { arrived, ended, deadline, requests_ahead: None, outcome: Outcome::InTime };
        queue.remove(position, Some(&sample), Some(TARGET));
    }

    #[test]
    fn request_is_stuck_once_it_is_both_old_and_overtaken() {
        let start = Instant::now();
        let mut queue = Queue::default();
        let [stuck, late, answered, _last] = [(); 4].map(|()| queue.push(TARGET, start));

        answer(&mut queue, late, start, TARGET * 2);
        assert_eq!(queue.count(TARGET, start + TARGET * 100), 3, "a late answer overtakes nothing");

        answer(&mut queue, answered, start, TARGET / 2);
        assert_eq!(queue.count(TARGET, start + TARGET), 2);
        assert_eq!(queue.count(TARGET, start + TARGET * 100), 1);

        queue.remove(stuck, None, Some(TARGET));
        assert_eq!(queue.count(TARGET, start + TARGET * 100), 1);
    }

    #[test]
    fn probes_back_off_until_a_request_meets_the_target() {
        let start = Instant::now();
        let at = |targets| start + TARGET * targets;
        let mut queue = Queue::default();
        let [late, ..] = [(); 4].map(|()| queue.push(TARGET, start));

        answer(&mut queue, late, start, TARGET * 3);
        assert!(!queue.is_due_for_probe(TARGET, at(6)), "a late answer shows that the queue moves");
        assert!(queue.is_due_for_probe(TARGET, at(8)));

        queue.push(TARGET, at(8));
        assert!(!queue.is_due_for_probe(TARGET, at(15)));
        assert!(queue.is_due_for_probe(TARGET, at(17)));

        let probe = queue.push(TARGET, at(17));
        answer(&mut queue, probe, at(17), Duration::ZERO);
        assert!(queue.is_due_for_probe(TARGET, at(22)));
    }
}
