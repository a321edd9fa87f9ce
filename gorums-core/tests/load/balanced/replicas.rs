//! Replicas with one worker each, and independent clients that read from them at random times.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use gorums_core::quorum::{Grid, gather};
use gorums_core::testing::Cluster;
use gorums_core::{
    CallType, Configuration, Method, NodeId, QuorumCall, QuorumTarget, Server, ServerContext, Service, Stage,
    Status,
};
use test_support::{MS, SECOND, service_fn, spawn};
use tokio::time::{Instant, sleep, sleep_until};

/// Occupies the node's only worker while it reads this many rows, and replies with the node's id.
static READ: Method<u32, u32> = Method::prost("load.Replica.Read", CallType::QuorumCall).idempotent();
/// Replies immediately.
pub static WRITE: Method<(), u32> = Method::prost("load.Replica.Write", CallType::QuorumCall);

/// The row count of a read for a key that no node has.
pub const MISSING_KEY: u32 = 0;
/// How long a healthy node takes to read one row.
pub const READ_TIME: Duration = Duration::from_millis(10);
const ROUND_TRIP: Duration = Duration::from_millis(2);
pub const GIGABIT: u64 = 1_000_000_000;

/// The dimensions of a test cluster. Each call needs replies from `needed` of the `nodes` nodes.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub needed: usize,
    pub nodes: usize,
    pub clients: usize,
}

impl Shape {
    /// Returns the ideal number of calls per second for a cluster that is as fast as `healthy_nodes` healthy
    /// nodes.
    pub fn capacity_of(self, healthy_nodes: f64) -> f64 {
        healthy_nodes / READ_TIME.as_secs_f64() / self.needed as f64
    }

    pub fn capacity(self) -> f64 {
        self.capacity_of(self.nodes as f64)
    }
}

/// How a replica responds to a read.
#[derive(Clone, Copy, Debug)]
pub enum Behaviour {
    Takes(Duration),
    /// Never replies, but answers pings.
    Hangs,
    Fails,
}

/// How a client chooses its nodes.
#[derive(Clone, Copy)]
pub enum Choice {
    Balanced,
    /// Each client rotates through the nodes in round-robin order, and hedges only after half of the timeout.
    RotatedByHand,
}

/// The reads that the clients make.
#[derive(Clone, Copy)]
pub struct Reads {
    pub timeout: Duration,
    /// One read in this many is for `rare_rows` rows. The others are for one row.
    pub rare_one_in: u32,
    pub rare_rows: u32,
    /// Whether a read needs a whole row of a grid, instead of any `needed` nodes.
    pub uses_grid: bool,
}

impl Default for Reads {
    fn default() -> Self {
        Self { timeout: 5 * SECOND, rare_one_in: 1, rare_rows: 1, uses_grid: false }
    }
}

struct Replica {
    id: NodeId,
    behaviour: Mutex<Behaviour>,
    reads: AtomicUsize,
    rows: AtomicUsize,
}

impl Replica {
    async fn read(&self, ctx: ServerContext, rows: u32) -> Result<u32, Status> {
        self.reads.fetch_add(1, Relaxed);
        self.rows.fetch_add(rows as usize, Relaxed);
        if rows == MISSING_KEY {
            return Err(Status::not_found("no such key"));
        }

        let behaviour = *self.behaviour.lock().unwrap();
        match behaviour {
            Behaviour::Takes(time) => sleep(rows * time).await,
            Behaviour::Hangs => {
                _ = tokio::time::timeout(5 * SECOND, ctx.cancelled()).await;
                return Err(Status::cancelled("the caller has given up"));
            }
            Behaviour::Fails => return Err(Status::internal("the disk has failed")),
        }
        Ok(self.id.get())
    }

    fn service(self: Arc<Self>) -> impl Service {
        service_fn(move |methods| {
            methods.two_way(&READ, &self, async |replica, ctx, rows| replica.read(ctx, rows).await);
            methods.two_way(&WRITE, &self, async |replica, _, ()| Ok(replica.id.get()));
        })
    }
}

pub struct Replicas {
    pub cluster: Cluster,
    shape: Shape,
    nodes: Vec<Arc<Replica>>,
    pub clients: Vec<Configuration>,
    reads: Reads,
}

impl Replicas {
    pub async fn new(shape: Shape) -> Self {
        Self::at_distances(shape, |_| ROUND_TRIP).await
    }

    /// Starts the replicas. `round_trip` maps a node's index to its round-trip time.
    pub async fn at_distances(shape: Shape, round_trip: impl Fn(usize) -> Duration) -> Self {
        let replica = |id| {
            Arc::new(Replica {
                id,
                behaviour: Behaviour::Takes(READ_TIME).into(),
                reads: AtomicUsize::new(0),
                rows: AtomicUsize::new(0),
            })
        };
        let replicas: Vec<_> = (1..=shape.nodes as u32).filter_map(NodeId::new).map(replica).collect();

        let for_servers = replicas.clone();
        let server = move |id: NodeId| {
            let service = for_servers[id.get() as usize - 1].clone().service();
            Server::builder().add_service(service).max_concurrent_handlers("load.Replica.Read", 1)
        };
        let mut cluster = Cluster::in_memory(shape.nodes as u32, server).await;
        for index in 0..shape.nodes {
            cluster.faults(index as u32 + 1).set_link(round_trip(index), GIGABIT);
        }

        let client = |seed| cluster.configure(|builder| builder.jitter_seed(seed)).unwrap();
        let clients: Vec<_> = (0..shape.clients as u64).map(client).collect();
        for connected in join_all(clients.iter().map(Configuration::wait_connected)).await {
            connected.unwrap();
        }
        Self { cluster, shape, nodes: replicas, clients, reads: Reads::default() }
    }

    pub fn with_reads(self, reads: Reads) -> Self {
        Self { reads, ..self }
    }

    pub fn set(&self, index: usize, behaviour: Behaviour) {
        *self.nodes[index].behaviour.lock().unwrap() = behaviour;
    }

    /// Starts `rate` reads per second, each from a random client, and waits until all of them have ended.
    pub async fn offer(&self, choice: Choice, rate: f64, duration: Duration) -> Run {
        for replica in &self.nodes {
            replica.reads.store(0, Relaxed);
            replica.rows.store(0, Relaxed);
        }
        let mut rng = fastrand::Rng::with_seed(1);
        let mut rows_rng = fastrand::Rng::with_seed(2);
        let mut rotations: Vec<_> = (0..self.shape.clients).collect();

        let start = Instant::now();
        let mut next_call_at = start;
        let mut calls = Vec::new();
        while next_call_at < start + duration {
            sleep_until(next_call_at).await;
            let client = rng.usize(..self.shape.clients);
            let rows = if rows_rng.u32(..self.reads.rare_one_in) == 0 { self.reads.rare_rows } else { 1 };
            let succeeds = self.decide(self.read(choice, client, rotations[client], rows));
            rotations[client] += 1;

            calls.push(spawn(async move {
                let started_at = start.elapsed();
                let has_succeeded = succeeds.await;
                Call {
                    started_at,
                    rows,
                    latency: has_succeeded.then(|| start.elapsed().saturating_sub(started_at)),
                }
            }));
            next_call_at += SECOND.mul_f64(-(1.0 - rng.f64()).ln() / rate);
        }

        let calls = join_all(calls).await.into_iter().map(Result::unwrap).collect();
        sleep(100 * MS).await;
        let reads = self.nodes.iter().map(|replica| replica.reads.load(Relaxed)).collect();
        let rows = self.nodes.iter().map(|replica| replica.rows.load(Relaxed)).sum();
        Run { calls, reads, rows }
    }

    /// Makes one balanced read, and returns whether it succeeded.
    pub async fn read_once(&self, client: usize) -> bool {
        self.decide(self.read(Choice::Balanced, client, 0, 1)).await
    }

    /// Applies the timeout and the quorum rule. The future returns whether the read succeeded.
    fn decide(&self, read: QuorumCall<u32, u32>) -> BoxFuture<'static, bool> {
        let read = read.timeout(self.reads.timeout);
        if !self.reads.uses_grid {
            return read.threshold(self.shape.needed).map(|result| result.is_ok()).boxed();
        }

        let rows = self.nodes.chunks_exact(self.shape.needed).map(|row| row.iter().map(|node| node.id));
        let grid = Grid::new(rows).unwrap();
        async move { read.decide(gather(grid.rows())).await.is_ok() }.boxed()
    }

    fn read(&self, choice: Choice, client: usize, rotation: usize, rows: u32) -> QuorumCall<u32, u32> {
        let Shape { needed, nodes: size, .. } = self.shape;
        let nodes = &self.clients[client];
        match choice {
            Choice::Balanced => QuorumTarget::quorum_call(nodes, &READ, rows).staged(Stage::balanced()),
            Choice::RotatedByHand => {
                let rotated = nodes.sorted_by(|node| (node.id().get() as usize + rotation * needed) % size);
                QuorumTarget::quorum_call(&rotated, &READ, rows)
                    .staged(Stage::balanced_after(Duration::MAX).in_order())
            }
        }
    }
}

struct Call {
    started_at: Duration,
    rows: u32,
    /// The call's latency, or `None` if it failed.
    latency: Option<Duration>,
}

pub struct Run {
    calls: Vec<Call>,
    /// How many reads each node has started.
    pub reads: Vec<usize>,
    /// How many rows all nodes together have started to read.
    rows: usize,
}

impl Run {
    /// Counts the failed calls, except those for a missing key.
    pub fn failures(&self) -> usize {
        self.calls.iter().filter(|call| call.latency.is_none() && call.rows != MISSING_KEY).count()
    }

    /// Returns the latency at the given percentile, counting failed calls as the slowest.
    pub fn percentile(&self, percent: usize) -> Duration {
        let mut latencies: Vec<_> =
            self.calls.iter().map(|call| call.latency.unwrap_or(Duration::MAX)).collect();
        latencies.sort_unstable();
        latencies[latencies.len() * percent / 100]
    }

    pub fn slowest(&self) -> Duration {
        self.calls.iter().map(|call| call.latency.unwrap_or(Duration::MAX)).max().unwrap()
    }

    pub fn reads_per_call(&self) -> f64 {
        self.reads.iter().sum::<usize>() as f64 / self.calls.len() as f64
    }

    /// Returns on how many nodes each requested row was read, on average.
    pub fn reads_per_row(&self) -> f64 {
        let requested: u32 = self.calls.iter().map(|call| call.rows).sum();
        self.rows as f64 / f64::from(requested)
    }

    /// Returns the number of successful calls per second during `period`.
    pub fn goodput(&self, period: &Range<Duration>) -> f64 {
        let ends = self.calls.iter().filter_map(|call| Some(call.started_at + call.latency?));
        let successes = ends.filter(|ended_at| period.contains(ended_at)).count();
        successes as f64 / period.end.saturating_sub(period.start).as_secs_f64()
    }
}
