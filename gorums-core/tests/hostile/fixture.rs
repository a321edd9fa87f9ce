//! A server with healthy clients that continuously make calls and receive callbacks during an attack.

use std::alloc::System;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use gorums_core::{Configuration, Node, NodeError, Server, ServerBuilder, ServerHandle, ServerStats};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use test_support::soak::{is_soak, median, report, resident_bytes};
use test_support::{MS, SECOND};
use tokio::task::JoinHandle;

use crate::common::{ECHO, OnNode, Test, number, soon, within};
use crate::stopwatch::{Stopwatch, alone};

/// How much more memory the process may use after the larger attack than after the smaller one. The memory
/// that the allocator retains varies by about this much, whereas a per-message leak would exceed it over a
/// few thousand messages.
const NOISE: u64 = 8 << 20;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Returns the number of bytes currently allocated.
fn allocated_bytes() -> u64 {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated.saturating_sub(stats.bytes_deallocated) as u64
}

/// Returns the total number of bytes ever allocated, including those that were freed.
pub(crate) fn total_allocated_bytes() -> usize {
    ALLOCATOR.stats().bytes_allocated
}

/// The maximum number of latencies that each healthy client records.
const MAX_MEASURED: usize = 100_000;

/// A server on a TCP port with two healthy clients: one calls the server, and the other receives callbacks
/// from it.
pub(crate) struct Fixture {
    pub(crate) address: SocketAddr,
    pub(crate) server: ServerHandle,
    /// The service that the server runs.
    pub(crate) service: Test,
    serving: JoinHandle<()>,
    clients: Vec<Configuration>,
    stop: Arc<AtomicBool>,
    callers: Vec<JoinHandle<Calls>>,
    /// The server's stats when only the healthy clients are connected.
    baseline: ServerStats,
    memory: fn() -> Option<u64>,
    /// Keeps other tests from running at the same time and skewing the measurements.
    _alone: Stopwatch,
}

/// The outcomes of a healthy client's calls.
#[derive(Default)]
struct Calls {
    latencies: Vec<(Instant, Duration)>,
    errors: Vec<NodeError>,
}

impl Fixture {
    pub(crate) async fn start() -> Self {
        Self::with(|server| server).await
    }

    /// Starts a server with custom options.
    pub(crate) async fn with(options: impl FnOnce(ServerBuilder) -> ServerBuilder) -> Self {
        let guard = alone().await;

        let service = Test::new(1);
        let server = options(Server::builder().add_service(service.clone())).bind("127.0.0.1:0").await;
        let server = server.unwrap();
        let address = server.local_addr();
        let handle = server.handle();
        let serving = tokio::spawn(async { server.serve().await.unwrap() });

        let dial = || Configuration::builder().node(1, address.to_string());
        let called_back = Test::new(2);
        let caller = dial().connect_lazy().unwrap();
        let offering = dial().serve_callbacks(called_back.clone()).connect_lazy().unwrap();
        for client in [&caller, &offering] {
            within("a healthy client", client.wait_connected()).await.unwrap();
        }
        let known =
            within("the client", handle.wait_for_clients(|clients| clients.len() == 1)).await.unwrap();

        let stop = Arc::new(AtomicBool::new(false));
        let targets = [caller.nodes()[0].clone(), known.nodes()[0].clone()];
        let services = [service.clone(), called_back];
        let call = |(node, service)| tokio::spawn(call_until(stop.clone(), node, service));
        let callers = targets.into_iter().zip(services).map(call).collect();

        let mut baseline = ServerStats::default();
        baseline.connections = 2;
        baseline.streams = 2;
        baseline.named_clients = 2;

        let clients = vec![caller, offering];
        let memory = resident_bytes;
        Self {
            address,
            server: handle,
            service,
            serving,
            clients,
            stop,
            callers,
            baseline,
            memory,
            _alone: guard,
        }
    }

    /// Measures allocated memory instead of resident memory. After thousands of connections, the allocator
    /// retains hundreds of megabytes of free memory. The next attack touches different pages of that memory,
    /// so the resident size grows even without a leak.
    pub(crate) fn counting_allocations(self) -> Self {
        Self { memory: || Some(allocated_bytes()), ..self }
    }

    /// Runs an attack once for each size, and asserts that the server recovers and its memory does not grow.
    /// The `run` closure checks the server's responses itself, and must release all its resources before it
    /// returns.
    pub(crate) async fn survives(self, attack: &str, sizes: [usize; 2], run: impl AsyncFn(&Self, usize)) {
        // Measure a baseline latency before the attack starts.
        let calm = Instant::now();
        tokio::time::sleep(if is_soak() { SECOND } else { 50 * MS }).await;

        let start = Instant::now();
        let mut memory = Vec::new();
        for size in sizes {
            run(&self, size).await;
            self.wait_for_recovery(attack).await;
            memory.extend((self.memory)());
        }
        let end = Instant::now();

        let mut growth = String::new();
        if let [first, second] = memory[..] {
            let more = second.saturating_sub(first);
            growth = format!("; {} KiB more memory after {} than after {}", more >> 10, sizes[1], sizes[0]);
            assert!(more < NOISE, "{attack}{growth}");
        }

        let (before, during) = self.end(calm, start, end).await;
        report(attack, &format!("median of a healthy call {before:.0?} before, {during:.0?} during{growth}"));
    }

    /// Shuts down after an attack that the test ran itself, and asserts that the healthy clients were not
    /// disturbed.
    pub(crate) async fn finish(self, attack: &str) {
        self.wait_for_recovery(attack).await;
        let now = Instant::now();
        self.end(now, now, now).await;
    }

    /// Waits until the server holds resources only for the healthy clients, and panics if that takes too
    /// long.
    async fn wait_for_recovery(&self, attack: &str) {
        let start = Instant::now();
        let open = || {
            let mut open = self.server.stats();
            // One healthy call may be in flight.
            open.calls = open.calls.saturating_sub(1);
            open
        };
        while open() != self.baseline {
            assert!(start.elapsed() < 15 * SECOND, "{attack} left resources open: {:?}", self.server.stats());
            tokio::time::sleep(MS).await;
        }

        assert_eq!(self.server.clients().len(), 1, "{attack} left clients behind: {}", self.server.clients());
        assert!(self.clients[0].pending() <= 1, "the healthy client should have at most one call in flight");
    }

    /// Shuts down, and asserts that the healthy clients were not disturbed. Returns their median call latency
    /// before and during the attack.
    async fn end(self, calm: Instant, start: Instant, end: Instant) -> (Duration, Duration) {
        self.stop.store(true, Relaxed);

        let mut before = vec![];
        let mut during = vec![];
        for caller in self.callers {
            let calls = within("a healthy caller", caller).await.unwrap();
            assert!(calls.errors.is_empty(), "healthy calls failed: {:?}", calls.errors);
            for (at, latency) in calls.latencies {
                let period = if at < start { &mut before } else { &mut during };
                if (calm..end).contains(&at) {
                    period.push(latency);
                }
            }
        }

        for client in &self.clients {
            assert_eq!(client.nodes()[0].stats().connections, 1, "a healthy client had to reconnect");
            within("close", client.close()).await;
        }
        within("shutdown", self.server.shutdown()).await;
        within("the server", self.serving).await.unwrap();

        let median =
            |latencies: &mut Vec<_>| if latencies.is_empty() { Duration::ZERO } else { median(latencies) };
        (median(&mut before), median(&mut during))
    }
}

/// Calls `node` in a loop until `stop` is set. Periodically clears the service's record of these calls, which
/// would otherwise look like a leak.
async fn call_until(stop: Arc<AtomicBool>, node: Node, service: Test) -> Calls {
    // Fill the buffer up front, so that its pages do not become resident during an attack.
    let latencies = vec![(Instant::now(), Duration::ZERO); MAX_MEASURED];
    let mut calls = Calls { latencies: std::hint::black_box(latencies), errors: Vec::new() };
    calls.latencies.clear();

    for call in 1.. {
        if stop.load(Relaxed) {
            break;
        }

        let start = Instant::now();
        match node.rpc(&ECHO, number(call)).await {
            Ok(_) if calls.latencies.len() < MAX_MEASURED => calls.latencies.push((start, start.elapsed())),
            Ok(_) => {}
            Err(error) => calls.errors.push(error),
        }

        if call % 100 == 0 {
            service.seen.numbers.lock().unwrap().clear();
            service.seen.texts.lock().unwrap().retain(|text| !text.is_empty());
        }
    }
    calls
}

/// Polls until the server has exactly `count` connections.
pub(crate) async fn wait_for_connections(server: &ServerHandle, count: usize) {
    soon("connections", 15 * SECOND, || server.stats().connections == count).await;
}
