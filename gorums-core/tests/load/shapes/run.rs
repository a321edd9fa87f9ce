//! Runs the load that a `Shape` describes, on a paused clock.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::join_all;
use gorums_core::testing::Network;
use gorums_core::{
    CallType, Configuration, Method, NodeTarget, QuorumError, QuorumTarget, Retry, Server, ServerContext,
    Status,
};
use test_support::{MS, service_fn};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::shape::{Arrivals, Operation, Queue, Shape};

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Job {
    #[prost(uint64, tag = "1")]
    id: u64,
    /// How long the job takes, or `None` for a cache hit.
    #[prost(uint32, optional, tag = "2")]
    millis: Option<u32>,
}

static METHODS: [Method<Job, ()>; 4] = [
    Method::prost("shapes.Node.A", CallType::QuorumCall).idempotent().concurrent(),
    Method::prost("shapes.Node.B", CallType::QuorumCall).idempotent().concurrent(),
    Method::prost("shapes.Node.C", CallType::QuorumCall).idempotent().concurrent(),
    Method::prost("shapes.Node.D", CallType::QuorumCall).idempotent().concurrent(),
];
static ORDERED: [Method<Job, ()>; 4] = [
    Method::prost("shapes.Node.E", CallType::QuorumCall).idempotent(),
    Method::prost("shapes.Node.F", CallType::QuorumCall).idempotent(),
    Method::prost("shapes.Node.G", CallType::QuorumCall).idempotent(),
    Method::prost("shapes.Node.H", CallType::QuorumCall).idempotent(),
];

/// The outcomes of the measured operations.
pub struct Summary {
    pub offered: usize,
    pub succeeded: usize,
    /// The number of successful operations that at least one replica did not execute.
    pub incomplete: usize,
    /// The number of rejected calls, including those of operations that are not measured.
    pub rejections: usize,
}

impl Summary {
    pub fn success_rate(&self) -> f64 {
        self.succeeded as f64 / self.offered as f64
    }
}

struct Simulation {
    shape: Shape,
    admission_control: bool,
    network: Network,
    start: Instant,
    clients: Mutex<Vec<Configuration>>,
    ids: AtomicU64,
    rejections: AtomicUsize,
    /// For each job, a bitmask of the nodes that have executed it.
    done: Mutex<HashMap<u64, u32>>,
    /// The id of each measured job, and whether it succeeded.
    results: Mutex<Vec<(u64, bool)>>,
}

struct Replica {
    index: usize,
    simulation: Arc<Simulation>,
    workers: Semaphore,
}

impl Replica {
    async fn work(&self, ctx: &ServerContext, job: Job) -> Result<(), Status> {
        let simulation = &self.simulation;
        let shape = &simulation.shape;
        let Some(millis) = job.millis else { return Ok(()) };

        let _worker = match shape.queue {
            Queue::Limit | Queue::None => None,
            Queue::Semaphore | Queue::StubbornSemaphore | Queue::Turns => Some(self.workers.acquire().await),
        };
        if shape.stall.contains(&simulation.time()) {
            sleep_until(simulation.at(shape.stall.end)).await;
        }
        if shape.queue != Queue::StubbornSemaphore && ctx.cancelled().now_or_never().is_some() {
            return Err(Status::cancelled("the caller has given up"));
        }

        sleep(millis * MS).await;
        *simulation.done.lock().unwrap().entry(job.id).or_default() |= 1 << self.index;
        Ok(())
    }
}

pub fn run(shape: &Shape, admission_control: bool) -> Summary {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let simulation = Arc::new(Simulation {
            shape: shape.clone(),
            admission_control,
            network: Network::new(),
            start: Instant::now(),
            clients: Mutex::default(),
            ids: AtomicU64::new(0),
            rejections: AtomicUsize::new(0),
            done: Mutex::default(),
            results: Mutex::default(),
        });
        (0..shape.nodes).for_each(|index| simulation.serve(index));
        simulation.connect().await;

        let renew = async {
            loop {
                sleep(shape.timeout / 2).await;
                if shape.are_short_lived {
                    simulation.connect().await;
                }
            }
        };
        tokio::select! {
            biased;
            () = simulation.offer() => {}
            () = renew => {}
        }
        sleep(2 * shape.timeout).await;
        simulation.clients.lock().unwrap().clear();

        let results = simulation.results.lock().unwrap();
        let done = simulation.done.lock().unwrap();
        let successes = || results.iter().filter(|(_, is_ok)| *is_ok);
        Summary {
            offered: results.len(),
            succeeded: successes().count(),
            incomplete: successes()
                .filter(|(id, _)| (done[id].count_ones() as usize) < shape.replicas)
                .count(),
            rejections: simulation.rejections.load(Relaxed),
        }
    })
}

impl Simulation {
    /// Returns the time since the start, as a multiple of the call timeout.
    fn time(&self) -> f64 {
        self.start.elapsed().div_duration_f64(self.shape.timeout)
    }

    fn at(&self, time: f64) -> Instant {
        self.start + Duration::from_millis(self.shape.timeout.mul_f64(time).as_millis() as u64)
    }

    fn serve(self: &Arc<Self>, index: usize) {
        let replica = Arc::new(Replica {
            index,
            simulation: self.clone(),
            workers: Semaphore::new(self.shape.workers),
        });
        let mut server = Server::builder().add_service(service_fn(move |methods| {
            for method in METHODS.iter().chain(&ORDERED) {
                methods.two_way(method, &replica, async |replica, ctx, job| replica.work(&ctx, job).await);
            }
        }));

        if self.shape.queue == Queue::Limit {
            server = server.max_concurrent_handlers(METHODS[0].name(), self.shape.workers);
        }
        tokio::spawn(server.serve_with_incoming(self.network.listen(index.to_string())));
    }

    async fn connect(&self) {
        let connect = |client| {
            let builder = Configuration::builder().nodes(0..self.shape.nodes).connector(self.network.clone());
            builder.jitter_seed(client as u64).admission_control(self.admission_control).connect()
        };
        let clients = join_all((0..self.shape.clients).map(connect)).await;
        *self.clients.lock().unwrap() = clients.into_iter().map(Result::unwrap).collect();
    }

    /// Starts the operations and waits for them. The load continues for as long as the measured operations
    /// may still be retried.
    async fn offer(self: &Arc<Self>) {
        let shape = &self.shape;
        let mut tasks = JoinSet::new();
        let mut rng = Rng::with_seed(shape.seed);
        let end = shape.measured.end + 2.0;

        let (base, surge) = match shape.arrivals {
            Arrivals::Open(load) => (load, load),
            Arrivals::Surge(base, surge) => (base, surge),
            Arrivals::Closed(busy) => {
                for _ in (1..u32::MAX).take_while(|&callers| f64::from(callers) <= busy * shape.capacity()) {
                    let simulation = self.clone();
                    let mut rng = rng.fork();
                    tasks.spawn(async move {
                        while simulation.time() < end {
                            simulation.clone().operate(rng.fork(), false).await;
                        }
                    });
                }
                return drop(tasks.join_all().await);
            }
        };

        let mut time = 0.0;
        while time < end {
            sleep_until(self.at(time)).await;
            tasks.spawn(self.clone().operate(rng.fork(), false));
            if rng.f64() < shape.cache_hits {
                tasks.spawn(self.clone().operate(rng.fork(), true));
            }
            let load = if (2.0..4.0).contains(&time) { surge } else { base };
            time -= (1.0 - rng.f64()).ln() / (load * shape.capacity());
        }
        tasks.join_all().await;
    }

    async fn operate(self: Arc<Self>, mut rng: Rng, is_cache_hit: bool) {
        let shape = &self.shape;
        let time = self.time();
        let millis = (!is_cache_hit).then(|| (shape.draw_cost(&mut rng, time) + MS / 2).as_millis() as u32);
        let job = Job { id: self.ids.fetch_add(1, Relaxed), millis };

        let mut nodes = self.clients.lock().unwrap()[rng.usize(..shape.clients)].clone();
        if shape.replicas < shape.nodes {
            nodes = nodes.select(rng.choose_multiple(1..=shape.nodes as u32, shape.replicas)).unwrap();
        }

        let methods = if shape.queue == Queue::Turns { &ORDERED } else { &METHODS };
        let method = &methods[rng.usize(..shape.methods)];
        let is_ok = self.call(&nodes, method, rng.u8(..shape.keys), job).await;

        if !is_cache_hit && shape.measured.contains(&time) {
            self.results.lock().unwrap().push((job.id, is_ok));
        }
    }

    async fn call(&self, nodes: &Configuration, method: &'static Method<Job, ()>, key: u8, job: Job) -> bool {
        let time = self.shape.timeout;
        let call = || QuorumTarget::quorum_call(nodes, method, job).order_key(key).timeout(time);
        let is_ok = |result: Result<(), QuorumError>| {
            let is_rejected = result.as_ref().is_err_and(QuorumError::is_overloaded);
            self.rejections.fetch_add(usize::from(is_rejected), Relaxed);
            result.is_ok()
        };

        match self.shape.operation {
            Operation::Call => is_ok(call().majority().await),
            Operation::Each => {
                let step =
                    |node| NodeTarget::rpc(&node, method, job).order_key(key).timeout(time).into_future();
                is_ok(nodes.each(step).timeout(time).majority().await)
            }
            Operation::Attempts => {
                is_ok(call().retry(Retry::up_to(3).attempt_timeout(time / 2)).majority().await)
            }
            Operation::Again => {
                is_ok(call().majority().await)
                    || is_ok(call().majority().await)
                    || is_ok(call().majority().await)
            }
            Operation::Dropped => timeout(time, call().timeout(3 * time).majority()).await.is_ok_and(is_ok),
            Operation::TwoPhases => {
                is_ok(call().majority().await) && is_ok(call().essential(true).majority().await)
            }
        }
    }
}
