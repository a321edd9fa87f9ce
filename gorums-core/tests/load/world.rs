//! Nodes with a known capacity, and open-loop callers that start calls without waiting for earlier ones.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use gorums_core::testing::{Faults, Network};
use gorums_core::{
    CallType, Configuration, Method, QuorumCall, QuorumTarget, Server, ServerBuilder, Service, Status,
};
use test_support::service_fn;
pub use test_support::{MS, SECOND};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};

#[derive(Clone, PartialEq, prost::Message)]
pub struct Work {
    #[prost(uint32, tag = "1")]
    pub millis: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    /// Whether the handler waits for its caller to give up, without using a worker.
    #[prost(bool, tag = "3")]
    pub is_stuck: bool,
    /// Whether the handler runs without a worker, so that it overtakes the requests that wait for one.
    #[prost(bool, tag = "4")]
    pub skips_workers: bool,
}

/// A method whose reply is the time that was left until the deadline when its handler started, in
/// milliseconds.
pub type Kind = Method<Work, u64>;
/// The handler holds its turn, so each client's requests run one at a time.
pub static SERIAL: Kind = Method::prost("load.Node.Serial", CallType::QuorumCall).idempotent();
/// The handler needs one of the node's four workers.
pub static SHARED: Kind = Method::prost("load.Node.Shared", CallType::QuorumCall);
/// The handler only sleeps, so any number of requests can run concurrently.
pub static PARALLEL: Kind = Method::prost("load.Node.Parallel", CallType::QuorumCall);
/// Like `PARALLEL`, but may be retried.
pub static IDEMPOTENT: Kind = Method::prost("load.Node.Idempotent", CallType::QuorumCall).idempotent();
/// Like `SHARED`, but may be retried.
pub static SHARED_READ: Kind = Method::prost("load.Node.SharedRead", CallType::QuorumCall).idempotent();

pub struct Node {
    pub workers: Semaphore,
    pub slowdown: AtomicU32,
    /// How many of every ten requests fail after their work is done.
    pub failures_in_ten: AtomicUsize,
    pub handled: AtomicUsize,
}

fn service(node: Arc<Node>) -> impl Service {
    service_fn(move |methods| {
        for (method, releases, workers) in [
            (&SERIAL, false, 0),
            (&SHARED, true, 1),
            (&PARALLEL, true, 0),
            (&IDEMPOTENT, true, 0),
            (&SHARED_READ, true, 1),
        ] {
            methods.two_way(method, &node, move |node, ctx, work| async move {
                let left = ctx.remaining().unwrap().as_millis() as u64;

                if releases {
                    ctx.release();
                }
                if work.is_stuck {
                    ctx.cancelled().await;
                    return Err(Status::cancelled("the caller has given up"));
                }

                let needs_worker = workers > 0 && !work.skips_workers;
                let _worker = if needs_worker { Some(node.workers.acquire().await) } else { None };
                if work.millis > 0 {
                    sleep(work.millis * node.slowdown.load(Relaxed) * MS).await;
                }

                if node.handled.fetch_add(1, Relaxed) % 10 < node.failures_in_ten.load(Relaxed) {
                    return Err(Status::unavailable("the disk is busy"));
                }
                Ok(left)
            });
        }
    })
}

pub struct World {
    pub network: Network,
    pub links: Vec<Faults>,
    pub nodes: Vec<Arc<Node>>,
}

impl World {
    pub fn new(size: usize) -> Self {
        Self::on(Network::new(), size)
    }

    pub fn on(network: Network, size: usize) -> Self {
        Self::with_servers(network, size, Server::builder)
    }

    /// Like `on`, but each node's server starts from the builder that `server` returns.
    pub fn with_servers(network: Network, size: usize, server: impl Fn() -> ServerBuilder) -> Self {
        let mut world = Self { network, links: Vec::new(), nodes: Vec::new() };
        for index in 0..size {
            let node = Arc::new(Node {
                workers: Semaphore::new(4),
                slowdown: 1.into(),
                failures_in_ten: 0.into(),
                handled: 0.into(),
            });
            let listener = world.network.listen(index.to_string());
            world.links.push(listener.faults());
            tokio::spawn(server().add_service(service(node.clone())).serve_with_incoming(listener));
            world.nodes.push(node);
        }
        world
    }

    pub fn linked(round_trips: [u32; 3], megabits: u64) -> Self {
        let world = Self::new(3);
        for (link, millis) in world.links.iter().zip(round_trips) {
            link.set_link(millis * MS, megabits * 1_000_000);
        }
        world
    }

    pub async fn client(&self) -> Configuration {
        self.builder().connect().await.unwrap()
    }

    pub fn builder(&self) -> gorums_core::ConfigurationBuilder {
        Configuration::builder().nodes(0..self.nodes.len()).connector(self.network.clone()).jitter_seed(1)
    }

    pub fn handled(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.handled.load(Relaxed)).collect()
    }
}

pub fn call(nodes: &Configuration, method: &'static Kind, millis: u32, len: usize) -> QuorumCall<Work, u64> {
    static ZEROS: std::sync::LazyLock<Bytes> = std::sync::LazyLock::new(|| vec![0; 4 << 20].into());
    QuorumTarget::quorum_call(nodes, method, Work { millis, data: ZEROS.slice(..len), ..Work::default() })
}

/// A range of seconds that covers the whole run, for tests that last less than 99 s.
pub const WHOLE_RUN: Range<u64> = 0..99;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Ok,
    Rejected,
    Failed,
}

/// The number of calls with each outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    pub succeeded: usize,
    pub rejected: usize,
    pub failed: usize,
}

struct Record {
    /// When the call ended, relative to the start of the log.
    ended_at: Duration,
    outcome: Outcome,
    latency: Duration,
}

/// Runs calls, and records the end time, outcome and latency of each.
#[derive(Clone)]
pub struct Log {
    start: Instant,
    patience: Duration,
    calls: Arc<Mutex<Vec<Record>>>,
}

impl Log {
    pub fn new() -> Self {
        Self { start: Instant::now(), patience: Duration::MAX, calls: Arc::default() }
    }

    /// Makes the log drop each call that is still running after `patience`.
    pub fn giving_up_after(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    pub async fn run(self, call: QuorumCall<Work, u64>) {
        let start = Instant::now();
        let outcome = match timeout(self.patience, call.majority()).await {
            Ok(Ok(_)) => Outcome::Ok,
            Ok(Err(error)) if error.is_overloaded() => {
                assert!(error.is_transient());
                assert!(!error.is_ambiguous());
                assert!(error.to_string().contains("overloaded"));
                Outcome::Rejected
            }
            Ok(Err(_)) | Err(_) => Outcome::Failed,
        };

        let record = Record { ended_at: self.start.elapsed(), outcome, latency: start.elapsed() };
        self.calls.lock().unwrap().push(record);
    }

    /// Starts `rate` calls per second for the given number of seconds, each in its own task. The calls are
    /// evenly spaced, or arrive at random times if there is a `seed`.
    pub async fn offer(
        &self,
        rate: f64,
        seconds: u32,
        seed: Option<u64>,
        mut call: impl FnMut() -> QuorumCall<Work, u64>,
    ) {
        let mut next = Instant::now();
        let mut rng = seed.map(fastrand::Rng::with_seed);
        let end = next + seconds * SECOND;

        loop {
            // Exponentially distributed gaps give Poisson arrivals.
            let gap = rng.as_mut().map_or(1.0, |rng| -(1.0 - rng.f64()).ln());
            next += SECOND.mul_f64(gap / rate);
            sleep_until(next.min(end)).await;
            if next > end {
                return;
            }
            tokio::spawn(self.clone().run(call()));
        }
    }

    /// Returns the sorted latencies of the calls that ended with `outcome` during the given seconds.
    pub fn latencies(&self, outcome: Outcome, seconds: Range<u64>) -> Vec<Duration> {
        let calls = self.calls.lock().unwrap();
        let calls =
            calls.iter().filter(|call| call.outcome == outcome && seconds.contains(&call.ended_at.as_secs()));
        let mut latencies: Vec<_> = calls.map(|call| call.latency).collect();
        latencies.sort_unstable();
        latencies
    }

    /// Counts the calls that ended during the given seconds, by outcome.
    pub fn counts(&self, seconds: Range<u64>) -> Counts {
        let count = |outcome| self.latencies(outcome, seconds.clone()).len();
        Counts {
            succeeded: count(Outcome::Ok),
            rejected: count(Outcome::Rejected),
            failed: count(Outcome::Failed),
        }
    }

    /// Asserts that no call was rejected or failed during the given seconds.
    #[track_caller]
    pub fn assert_no_errors(&self, seconds: Range<u64>) {
        let counts = self.counts(seconds);
        assert_eq!(counts.rejected, 0, "{counts:?}");
        assert_eq!(counts.failed, 0, "{counts:?}");
    }
}
