//! Counts the running handlers of a method that a new request may have to wait for.
//!
//! A handler that never returns must not count forever, or the method would seem to have a queue that never
//! drains. Such a handler shows itself by being overtaken: a request that arrives a whole timeout later is
//! answered in time, while the handler is still running. To avoid a record per handler, handlers are counted
//! in two generations, and only the older one is ever written off.
//!
//! That is too slow and too coarse for a method with a latency target, whose handlers are counted in a [`Queue`].

use std::time::Duration;

use tokio::time::Instant;

use crate::overload::admission::meter::{Outcome, Sample};
use crate::overload::queue::{Position, Queue};

/// The running handlers of one method.
#[derive(Default)]
pub(super) struct Running {
    pub(super) latency_target: Option<Duration>,
    /// Used if there is a latency target.
    queue: Queue,
    /// Used otherwise.
    generations: Generations,
}

/// Where a handler is counted in [`Running`].
#[derive(Clone, Copy)]
pub(super) enum Slot {
    WithTarget(Position),
    WithoutTarget(Generation),
}

impl Running {
    pub(super) fn count(&mut self, now: Instant) -> usize {
        match self.latency_target {
            Some(target) => self.queue.count(target, now),
            None => self.generations.count(),
        }
    }

    /// Like [`count`](Self::count), but includes the handlers that are stuck in the [`Queue`].
    pub(super) fn unanswered(&self) -> usize {
        self.queue.unanswered() + self.generations.count()
    }

    pub(super) fn is_due_for_probe(&self, now: Instant) -> bool {
        self.latency_target.is_some_and(|target| self.queue.is_due_for_probe(target, now))
    }

    pub(super) fn insert(&mut self, arrived: Instant) -> Slot {
        match self.latency_target {
            Some(target) => Slot::WithTarget(self.queue.push(target, arrived)),
            None => Slot::WithoutTarget(self.generations.insert(arrived)),
        }
    }

    pub(super) fn record_bypass(&mut self) {
        self.queue.record_bypass();
    }

    /// Stops counting a handler. `sample` is `None` if its outcome says nothing about the load.
    pub(super) fn remove(&mut self, slot: Slot, sample: Option<&Sample>) {
        match slot {
            Slot::WithTarget(position) => self.queue.remove(position, sample, self.latency_target),
            Slot::WithoutTarget(generation) => {
                self.generations.remove(generation);
                if let Some(sample) = sample.filter(|sample| sample.outcome == Outcome::InTime) {
                    self.generations.record_answer(generation, sample.arrived, sample.deadline);
                }
            }
        }
    }
}

#[derive(Default)]
struct Generations {
    /// The generation that new handlers join.
    generation: Generation,
    /// When that generation began.
    generation_start: Option<Instant>,
    current: usize,
    previous: usize,
}

/// Identifies the handlers that started in the same period.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Generation(u64);

impl Generations {
    fn count(&self) -> usize {
        self.current + self.previous
    }

    /// Counts a handler whose request arrived at this time.
    fn insert(&mut self, arrived: Instant) -> Generation {
        if self.previous == 0 && self.current > 0 {
            self.start_generation(arrived);
        }

        self.current += 1;
        self.generation
    }

    /// Stops counting a handler, unless it has already been written off.
    fn remove(&mut self, generation: Generation) {
        match self.generation.0 - generation.0 {
            0 => self.current -= 1,
            1 => self.previous -= 1,
            _ => {}
        }
    }

    /// Records that a request was answered in time, and writes off the handlers that it has overtaken.
    fn record_answer(&mut self, generation: Generation, arrived: Instant, deadline: Instant) {
        if generation == self.generation
            && self.previous > 0
            && self.generation_start.is_some_and(|start| arrived - start > deadline - arrived)
        {
            self.start_generation(Instant::now());
        }
    }

    fn start_generation(&mut self, now: Instant) {
        self.previous = std::mem::take(&mut self.current);
        self.generation.0 += 1;
        self.generation_start = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Runs a handler that answers immediately.
    fn answer(running: &mut Generations) {
        let now = Instant::now();
        let generation = running.insert(now);
        running.remove(generation);
        running.record_answer(generation, now, now + TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn handlers_count_until_they_are_overtaken_by_a_whole_timeout() {
        let mut running = Generations::default();
        let hung = [(); 3].map(|()| running.insert(Instant::now()));

        let mut counts = Vec::new();
        for _ in 0..4 {
            tokio::time::advance(TIMEOUT * 3 / 5).await;
            answer(&mut running);
            counts.push(running.count());
        }
        assert_eq!(counts, [3, 2, 2, 0]);

        // Handlers that return after all do not affect the count of the others.
        running.insert(Instant::now());
        for generation in hung {
            running.remove(generation);
        }
        assert_eq!(running.count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn handlers_in_a_queue_count_however_long_they_wait() {
        let mut running = Generations::default();
        let mut queue = std::collections::VecDeque::new();

        for step in 0..100 {
            queue.push_back((running.insert(Instant::now()), Instant::now()));
            tokio::time::advance(TIMEOUT / 4).await;
            if step % 2 == 1 {
                let (generation, arrived) = queue.pop_front().unwrap();
                running.remove(generation);
                running.record_answer(generation, arrived, arrived + TIMEOUT);
            }
            assert_eq!(running.count(), queue.len());
        }
    }
}
