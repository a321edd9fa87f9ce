//! G2: a slow minority barely slows the callers down, and a node that nearly keeps up misses no calls.
//!
//! Scenarios are generated from seeds. Set `GORUMS_SEEDS=100..300` to try others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use gorums_core::quorum::matching;
use gorums_core::testing::Network;
use gorums_core::{Configuration, ConfigurationBuilder, Requests, Server, ServerContext, Status};
use test_support::seeds;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::world::{self, Log, MS, Outcome, SECOND, WHOLE_RUN, World};

#[gorums_macros::service(package = "load", crate = "::gorums_core")]
trait Disk {
    #[quorumcall]
    async fn write(&self, ctx: &ServerContext, block: Bytes) -> Result<(), Status>;
    #[quorumcall(upload)]
    async fn put(&self, blocks: Requests<Bytes>) -> Result<(), Status>;
}

/// A simulated disk that writes blocks either one at a time or all concurrently.
struct Drive {
    micros_per_block: AtomicU64,
    is_concurrent: bool,
    idle_at: std::sync::Mutex<Instant>,
    completed: AtomicU64,
}

impl Drive {
    async fn write_block(&self) {
        let time = Duration::from_micros(self.micros_per_block.load(Relaxed));
        if self.is_concurrent {
            return sleep(time).await;
        }

        let done = {
            let mut idle_at = self.idle_at.lock().unwrap();
            // Timers round up to a millisecond, which must not slow the disk down.
            *idle_at = (*idle_at).max(Instant::now() - MS) + time;
            *idle_at
        };
        sleep_until(done).await;
    }
}

impl Disk for Drive {
    async fn write(&self, ctx: &ServerContext, _: Bytes) -> Result<(), Status> {
        if self.is_concurrent {
            ctx.release();
        }
        self.write_block().await;
        self.completed.fetch_add(1, Relaxed);
        Ok(())
    }

    async fn put(&self, mut blocks: Requests<Bytes>) -> Result<(), Status> {
        while blocks.message().await?.is_some() {
            self.write_block().await;
        }
        self.completed.fetch_add(1, Relaxed);
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Call,
    /// A call whose rule compares the replies instead of just counting them.
    Matching,
    Each,
    /// An upload of this many blocks.
    Upload(usize),
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    kind: Kind,
    nodes: usize,
    len: usize,
    callers: usize,
    /// How long the majority takes to write one block.
    block_time: Duration,
    /// The minority's speed, as a fraction of the majority's.
    speed: f64,
    /// Whether the minority's bottleneck is its link rather than its disk.
    by_link: bool,
    /// Whether the majority's disks process all requests concurrently, so that their latency is what limits
    /// the callers.
    is_concurrent: bool,
    /// When the minority slows down to `speed`. Until then, its speed is 0.9.
    slows_after: Duration,
    /// The queue limit, or `None` for the default.
    queue_limit: Option<usize>,
    short_pauses: bool,
}

impl Scenario {
    fn draw(number: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(number);
        let kind = rng.choice([Kind::Call, Kind::Call, Kind::Matching, Kind::Each, Kind::Upload(0)]).unwrap();
        let len: usize = rng.choice([100, 16 << 10, 64 << 10, 256 << 10, 1 << 20, (4 << 20) - 200]).unwrap();
        // Allow at most 10 MB and 125 blocks per second, to keep the test cheap.
        let block_time = (MS * (len / 10_000) as u32).max(8 * MS);
        let kind = if kind == Kind::Upload(0) {
            Kind::Upload((rng.usize(1..40) << 20).div_ceil(len.max(1 << 16)))
        } else {
            kind
        };

        let is_upload = matches!(kind, Kind::Upload(_));
        let most_callers =
            if is_upload { 2 } else { (SECOND.as_millis() / block_time.as_millis()).min(64) as usize };
        let speed =
            rng.choice([0.001, 0.05, rng.clone().f64() / 2.0, 0.45, 0.55, 0.7, 0.9, 0.9, 1.0]).unwrap();

        Self {
            kind,
            nodes: rng.choice([3, 5]).unwrap(),
            len,
            callers: rng.usize(1..=most_callers),
            block_time,
            speed: speed.max(0.001),
            by_link: len > 1_000 && rng.bool(),
            is_concurrent: !is_upload && rng.bool(),
            slows_after: if speed < 0.9 && rng.bool() { 5 * SECOND } else { Duration::ZERO },
            queue_limit: None,
            short_pauses: true,
        }
    }

    /// Raises the number of concurrent uploads to as many as eight.
    fn with_more_uploads(self, seed: u64) -> Self {
        let factor = if matches!(self.kind, Kind::Upload(_)) { 1 + seed as usize % 4 } else { 1 };
        Self { callers: factor * self.callers, ..self }
    }

    async fn write(self, nodes: &Configuration, block: Bytes) {
        let needed = self.nodes / 2 + 1;
        let timeout = 60 * SECOND;
        match self.kind {
            Kind::Call => nodes.write(block).majority().await,
            Kind::Matching => nodes.write(block).decide(matching(needed)).await.map(drop),
            Kind::Each => {
                let each = nodes.each(|node| node.write(block.clone()));
                each.max_stragglers(((16 << 20) / self.len).min(1_024)).majority().await
            }
            Kind::Upload(count) => {
                let blocks = stream::iter(std::iter::repeat_n(block, count));
                nodes.put(blocks).timeout(timeout).decide(matching(needed)).await.map(drop)
            }
        }
        .unwrap_or_else(|error| panic!("{self:?}: {error:#}"));
    }

    /// Runs the scenario for about 30 s. Returns the callers' throughput as a fraction of the majority's
    /// capacity, and the number of calls that the slow nodes missed.
    async fn run(self) -> (f64, u64) {
        let network = Network::new();
        let majority = self.nodes / 2 + 1;

        let mut disks = Vec::new();
        let mut links = Vec::new();
        let mut servers = JoinSet::new();
        for index in 0..self.nodes {
            let is_concurrent = self.is_concurrent && (index < majority || self.by_link);
            // Scale a concurrent disk's latency by the number of callers, so that the throughput stays the
            // same.
            let time = if is_concurrent { self.block_time * self.callers as u32 } else { self.block_time };
            let micros_per_block = (time.as_micros() as u64).into();
            let idle_at = Instant::now().into();
            disks.push(Arc::new(Drive { micros_per_block, is_concurrent, idle_at, completed: 0.into() }));

            let listener = network.listen(index.to_string());
            links.push(listener.faults());
            let service = DiskServer::from_arc(disks[index].clone());
            servers.spawn(Server::builder().add_service(service).serve_with_incoming(listener));
        }

        let builder = Configuration::builder().nodes(0..self.nodes).connector(network);
        let builder = self.queue_limit.into_iter().fold(builder, ConfigurationBuilder::queue_limit);
        // At half speed, draining a full backlog takes longer than the default timeout.
        let builder =
            if !self.short_pauses && self.speed >= 0.5 { builder.timeout(60 * SECOND) } else { builder };
        let nodes = builder.short_pauses(self.short_pauses).jitter_seed(1).connect().await.unwrap();

        let set_speed = |speed: f64| {
            let time = self.block_time.div_f64(speed);
            for (disk, link) in disks.iter().zip(&links).skip(majority) {
                if self.by_link {
                    link.set_link(MS, 8_000_000 * self.len as u64 / time.as_micros() as u64);
                } else {
                    disk.micros_per_block.store(time.as_micros() as u64, Relaxed);
                }
            }
        };
        set_speed(if self.slows_after.is_zero() { self.speed } else { 0.9 });

        let start = Instant::now();
        let mut callers = JoinSet::new();
        for _ in 0..self.callers {
            let nodes = nodes.clone();
            let block = Bytes::from(vec![0; self.len]);
            callers.spawn(async move {
                let mut calls = 0;
                while start.elapsed() < 30 * SECOND {
                    self.write(&nodes, block.clone()).await;
                    calls += 1;
                }
                calls
            });
        }

        sleep(self.slows_after).await;
        set_speed(self.speed);

        let calls: u64 = callers.join_all().await.into_iter().sum();
        let blocks = calls * if let Kind::Upload(count) = self.kind { count as u64 } else { 1 };
        let share = self.block_time.as_secs_f64() * blocks as f64 / start.elapsed().as_secs_f64();

        // Let the slow nodes drain their backlogs, then check that every call is accounted for.
        sleep(65 * SECOND).await;
        let mut all_missed = 0;
        for (node, disk) in nodes.iter().zip(&disks) {
            let completed = disk.completed.load(Relaxed);
            let missed = node.stats().missed;
            let context = format!("{self:?}: {node} completed {completed} of {calls}, missed {missed}");
            assert!(completed + missed >= calls, "{context}");
            assert!(missed <= calls, "{context}");
            all_missed += missed;
        }

        nodes.abort().await;
        (share, all_missed)
    }

    /// Runs the scenario, and returns a description of the outcome if it violates the guarantee.
    async fn check(self) -> Option<String> {
        let (share, missed) = self.run().await;
        let outcome = format!("{share:.2} of full throughput, {missed} missed: {self:?}");
        eprintln!("{outcome}");

        let (min_share, may_miss) = if self.short_pauses {
            (if self.speed < 0.5 { 0.8 } else { 0.5 }, self.speed < 0.9)
        } else {
            (if self.speed < 0.25 { 0.8 } else { 0.25 }, self.speed < 0.5)
        };
        let is_right = share >= min_share && (may_miss || missed == 0);
        (!is_right).then_some(outcome)
    }
}

/// How many scenarios each test generates by default.
const SCENARIOS: u64 = 12;

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_minority_meets_throughput_and_miss_targets_with_short_pauses() {
    let mut faults = Vec::new();
    for seed in seeds(SCENARIOS) {
        let scenario = Scenario::draw(seed).with_more_uploads(seed);
        faults.extend(scenario.check().await.map(|fault| format!("seed {seed}: {fault}")));
    }

    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_minority_meets_throughput_and_miss_targets_by_default() {
    let mut faults = Vec::new();
    // With seed 14, the node takes longer to process one large request than the callers take to fill a
    // quarter of its queue.
    for seed in seeds(SCENARIOS).chain([14]) {
        let speeds = [0.001, 0.5, 0.1, 0.5, 0.24, 0.6, 0.33, 0.4, 0.45];
        let drawn = Scenario::draw(seed).with_more_uploads(seed);
        let scenario = Scenario { short_pauses: false, speed: speeds[seed as usize % speeds.len()], ..drawn };
        faults.extend(scenario.check().await.map(|fault| format!("seed {seed}: {fault}")));
    }

    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn very_slow_disk_is_left_behind_by_every_call_kind() {
    // Most of a short upload fits in its first flow-control window, so the slow node appears to make progress
    // whenever a new upload starts.
    for kind in [Kind::Call, Kind::Each, Kind::Upload(8), Kind::Upload(128)] {
        let scenario = Scenario {
            kind,
            nodes: 3,
            len: 256 << 10,
            callers: if matches!(kind, Kind::Upload(_)) { 1 } else { 8 },
            block_time: 26 * MS,
            speed: 0.05,
            by_link: false,
            is_concurrent: false,
            slows_after: Duration::ZERO,
            queue_limit: None,
            short_pauses: true,
        };

        let (share, _) = scenario.run().await;
        assert!(share > 0.9, "{kind:?}: {share}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn node_at_90_percent_speed_misses_nothing_under_uneven_load() {
    let seeds = [
        (7101, "two uploads overlap"),
        (7124, "the end of an upload arrives separately from its large chunk"),
        (7227, "the node drains its own buffer"),
        (7301, "calls complete in waves"),
        (7307, "the rate of throttled calls is noisy"),
        (9_960, "the first large chunks of two uploads only fill buffers"),
        (11_917, "many uploads fit into their first windows"),
    ];

    for (seed, cause) in seeds {
        let scenario = Scenario { speed: 0.9, ..Scenario::draw(seed) };
        assert_eq!(scenario.check().await, None, "{cause}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn node_at_90_percent_speed_misses_no_concurrent_uploads() {
    let seeds = [
        (7227, "the node buffers a part of each upload"),
        (12_498, "the uploads end together"),
        (12_661, "one round through all uploads takes over 2 s"),
    ];

    for (seed, cause) in seeds {
        assert_eq!(Scenario::draw(seed).with_more_uploads(seed).check().await, None, "{cause}");
    }
}

/// The backlog holds only one upload, so the node soon drains it and then starts lagging again.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn repeatedly_lagging_node_does_not_get_fresh_budget() {
    let mut faults = Vec::new();
    for (callers, blocks, speed) in [(2, 8, 0.33), (2, 8, 0.45), (1, 8, 0.33), (3, 6, 0.25), (2, 12, 0.45)] {
        let scenario = Scenario {
            kind: Kind::Upload(blocks),
            nodes: 3,
            len: 256 << 10,
            callers,
            block_time: 50 * MS,
            speed,
            by_link: false,
            is_concurrent: false,
            slows_after: Duration::ZERO,
            queue_limit: Some(1 << 20),
            short_pauses: true,
        };
        faults.extend(scenario.check().await);
    }

    assert!(faults.is_empty(), "{faults:#?}");
}

/// Sends steady writes over three high-latency links, one of which has too little bandwidth for them.
async fn write_with_one_slow_link(configure: fn(ConfigurationBuilder) -> ConfigurationBuilder) -> Log {
    let world = World::linked([80; 3], 1_000);
    world.links[2].set_link(80 * MS, 10_000_000);
    let nodes = configure(world.builder()).connect().await.unwrap();

    let log = Log::new();
    log.offer(10e6 / 65_536.0, 30, None, || world::call(&nodes, &world::SERIAL, 0, 64 << 10)).await;
    log
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn one_low_bandwidth_link_delays_calls_only_once() {
    let log = write_with_one_slow_link(|builder| builder).await;
    let slowest = |second| log.latencies(Outcome::Ok, second..second + 1).pop().unwrap_or_default();
    let slow: Vec<_> = (0..31).filter(|second| slowest(*second) >= 130 * MS).collect();
    // The queue is full after about 2.5 s.
    assert!(slow.iter().all(|second| *second < 4), "slow seconds: {slow:?}");
    log.assert_no_errors(WHOLE_RUN);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn short_pauses_keep_one_low_bandwidth_link_from_raising_p99_latency() {
    let log = write_with_one_slow_link(|builder| builder.short_pauses(true)).await;

    let latencies = log.latencies(Outcome::Ok, WHOLE_RUN);
    let p99 = latencies[latencies.len() * 99 / 100];
    assert!(p99 < 130 * MS, "{p99:?}, {:?}", log.counts(WHOLE_RUN));
    log.assert_no_errors(WHOLE_RUN);
}

/// If this test fails, `short_pauses` may no longer be needed.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn small_queue_limit_is_no_substitute_for_short_pauses() {
    let log = write_with_one_slow_link(|builder| builder.queue_limit(1 << 20)).await;

    let latencies = log.latencies(Outcome::Ok, WHOLE_RUN);
    let p99 = latencies[latencies.len() * 99 / 100];
    assert!(p99 >= 130 * MS, "{p99:?}");
}
