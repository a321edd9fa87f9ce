//! Generates a random cluster, its callers and their load. Times are expressed as multiples of the call
//! timeout, unless their type is `Duration`.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::world::MS;

/// How the nodes limit their work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    /// The handler acquires a semaphore, and skips the work if the call was cancelled.
    Semaphore,
    /// The handler acquires a semaphore, and does the work even if the call was cancelled.
    StubbornSemaphore,
    /// The handler acquires a semaphore while it holds its turn.
    Turns,
    /// The server enforces `max_concurrent_handlers`.
    Limit,
    /// There is no limit, and the handlers are merely slow.
    None,
}

#[derive(Clone, Copy, Debug)]
pub enum Costs {
    Fixed,
    Exponential,
    /// A fifth of the requests account for most of the cost.
    Bimodal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Call,
    Each,
    /// The call is retried after half of the timeout.
    Attempts,
    /// The caller makes the call up to three times.
    Again,
    /// The call's own timeout is three times as long, but the caller drops it after one timeout.
    Dropped,
    /// The call is followed by a second, essential call.
    TwoPhases,
}

#[derive(Clone, Copy, Debug)]
pub enum Arrivals {
    /// Calls arrive at random times, at this fraction of the capacity.
    Open(f64),
    /// Like `Open`, but the load rises to the second value from two to four timeouts after the start.
    Surge(f64, f64),
    /// Each caller waits for its call to finish before making the next. The value determines the number of
    /// callers: it is how many timeouts the nodes need to answer one call from each of them.
    Closed(f64),
}

#[derive(Clone, Debug)]
pub struct Shape {
    pub seed: u64,
    pub nodes: usize,
    /// The number of randomly chosen nodes that each operation goes to.
    pub replicas: usize,
    pub queue: Queue,
    pub workers: usize,
    pub cost: Duration,
    pub costs: Costs,
    pub timeout: Duration,
    pub clients: usize,
    /// Whether each client is replaced every half timeout.
    pub are_short_lived: bool,
    pub methods: usize,
    pub keys: u8,
    pub operation: Operation,
    pub arrivals: Arrivals,
    /// The probability that an operation is accompanied by an extra request that needs no work.
    pub cache_hits: f64,
    /// The period during which all nodes pause.
    pub stall: Range<f64>,
    /// Only operations that start during this period are measured.
    pub measured: Range<f64>,
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn between(rng: &mut Rng, low: f64, high: f64) -> f64 {
    low + (high - low) * rng.f64()
}

impl Shape {
    fn any(seed: u64, rng: &mut Rng) -> Self {
        let (nodes, replicas) = pick(rng, &[(3, 3), (3, 3), (5, 5), (1, 1), (6, 3)]);
        let queue = pick(rng, &[Queue::Semaphore, Queue::StubbornSemaphore, Queue::Turns, Queue::Limit]);
        let workers = if queue == Queue::Turns { 1 } else { pick(rng, &[1, 2, 4, 8]) };
        let timeout = pick(rng, &[300, 1_000, 5_000]);
        // A node can answer 40 to 100 requests per timeout.
        let cost = timeout * workers / rng.u32(40..=100) * MS;
        let clients = pick(rng, &[1, 1, 3, 10, 30]);
        let operations = [
            Operation::Each,
            Operation::Attempts,
            Operation::Again,
            Operation::Dropped,
            Operation::TwoPhases,
        ];

        Self {
            seed,
            nodes,
            replicas,
            queue,
            workers: workers as usize,
            cost,
            costs: pick(rng, &[Costs::Fixed, Costs::Exponential, Costs::Bimodal]),
            timeout: timeout * MS,
            clients,
            are_short_lived: clients <= 3 && queue != Queue::Turns && rng.u8(..4) == 0,
            // `max_concurrent_handlers` limits each method separately, but these methods must share their
            // workers.
            methods: if queue == Queue::Limit { 1 } else { pick(rng, &[1, 1, 2, 4]) },
            keys: pick(rng, &[1, 1, 2]),
            operation: if rng.bool() { Operation::Call } else { pick(rng, &operations) },
            arrivals: Arrivals::Open(1.0),
            cache_hits: if matches!(queue, Queue::Limit | Queue::Turns) {
                0.0
            } else {
                pick(rng, &[0.0, 0.0, 0.1, 0.5])
            },
            stall: 0.0..0.0,
            measured: 0.0..10.0,
        }
    }

    /// Generates a load that the cluster can probably sustain, even though requests are queued or slow.
    pub fn near_capacity(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut shape = Self::any(seed, rng);
        let load = between(rng, 0.3, 0.8);
        shape.arrivals = Arrivals::Open(load);

        match rng.u8(..5) {
            0 => shape.arrivals = Arrivals::Open(between(rng, 0.8, 1.0)),
            1 => shape.arrivals = Arrivals::Surge(load, between(rng, 1.1, 1.45)),
            2 => shape.arrivals = Arrivals::Closed(between(rng, 0.4, 0.9)),
            3 => shape.stall = 3.0..between(rng, 3.3, 3.9),
            _ => (shape.queue, shape.costs) = (Queue::None, Costs::Fixed),
        }
        shape
    }

    pub fn overloaded(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let shape = Self::any(seed, rng);
        Self { arrivals: Arrivals::Open(pick(rng, &[1.3, 2.0, 2.0, 4.0])), measured: 8.0..16.0, ..shape }
    }

    /// Generates a sustainable load with a stall, and callers that retry.
    pub fn storm(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let shape = Self::any(seed, rng);
        // Keep the stall shorter for handlers that ignore cancellation. Otherwise, they would need all five
        // timeouts of recovery time just to drain the backlog.
        let end = between(rng, 3.0, if shape.queue == Queue::StubbornSemaphore { 4.0 } else { 5.0 });
        let arrivals = Arrivals::Open(between(rng, 0.5, 0.75));

        Self {
            arrivals,
            operation: Operation::Again,
            costs: Costs::Fixed,
            stall: 2.0..end,
            measured: end + 5.0..end + 9.0,
            ..shape
        }
    }

    /// Returns how many operations the cluster can complete per timeout.
    pub fn capacity(&self) -> f64 {
        let calls = if self.operation == Operation::TwoPhases { 2 } else { 1 };
        self.timeout.div_duration_f64(self.cost) * (self.workers * self.nodes) as f64
            / (self.replicas * calls) as f64
    }

    /// Returns how many operations the cluster can complete during the measured period.
    pub fn possible(&self) -> f64 {
        self.capacity() * (self.measured.end - self.measured.start)
    }

    /// Returns a random cost for a request that starts at `time`.
    pub fn draw_cost(&self, rng: &mut Rng, time: f64) -> Duration {
        match (self.queue, self.costs) {
            (Queue::None, _) => self.cost.max(self.timeout.mul_f64((0.3 * (time - 2.0)).clamp(0.0, 0.9))),
            (_, Costs::Fixed) => self.cost,
            (_, Costs::Exponential) => self.cost.mul_f64(-(1.0 - rng.f64()).ln()),
            (_, Costs::Bimodal) => self.cost.mul_f64(if rng.u8(..5) == 0 { 4.0 } else { 0.25 }),
        }
    }
}
