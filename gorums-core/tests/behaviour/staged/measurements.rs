//! Measures the savings and costs of staging. One of five nodes is always slow, and the others are
//! occasionally slow.

use std::time::Duration;

use gorums_core::{QuorumError, Stage, latency};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::staged::cluster::{Action, MS, Nodes};

/// The measurements for one kind of call.
struct Figures {
    requests: usize,
    times: Vec<Duration>,
}

impl Figures {
    fn quantile(&self, permille: usize) -> Duration {
        self.times[(self.times.len() - 1) * permille / 1_000]
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    Staged(Stage),
    /// Calls only the three fastest nodes.
    FastestOnly,
}

async fn call(nodes: &Nodes, kind: Kind) -> Result<u64, QuorumError> {
    match kind {
        Kind::Plain => nodes.call().majority().await,
        Kind::Staged(stage) => nodes.call().staged(stage).majority().await,
        Kind::FastestOnly => {
            let fastest = nodes.configuration.sorted_by(latency).take(3);
            let call = gorums_core::QuorumTarget::quorum_call(
                &fastest,
                &crate::staged::cluster::READ,
                String::new(),
            );
            call.all().await
        }
    }
}

/// Draws new latencies for nodes 1 to 4. They usually take 1 to 3 ms, but one reply in 50 takes 40 ms. Node 5
/// always takes 50 ms.
fn draw_latencies(nodes: &Nodes, random: &mut StdRng) {
    for id in 1..=4 {
        let micros = if random.random_ratio(1, 50) { 40_000 } else { random.random_range(1_000..3_000) };
        nodes.set(id, Action::Reply(Duration::from_micros(micros)));
    }
}

async fn measure(kind: Kind, calls: usize) -> Figures {
    let nodes = Nodes::unmeasured(5).await;
    nodes.set(5, Action::Reply(50 * MS));
    let mut random = StdRng::seed_from_u64(1);
    nodes.call().all().await.unwrap();
    nodes.clear_requests();

    let mut times = Vec::with_capacity(calls);
    for _ in 0..calls {
        draw_latencies(&nodes, &mut random);
        let start = Instant::now();
        call(&nodes, kind).await.unwrap();
        times.push(start.elapsed());
    }

    tokio::time::sleep(100 * MS).await;
    times.sort_unstable();
    let figures = Figures { requests: nodes.requests(), times };
    nodes.finish().await;
    figures
}

/// Runs the same workload with plain calls, automatic stages, stages with a 5 ms delay, and calls to the
/// fastest quorum only.
async fn compare(calls: usize) -> [Figures; 4] {
    let kinds = [
        ("plain", Kind::Plain),
        ("staged, automatic", Kind::Staged(Stage::balanced())),
        ("staged, after 5 ms", Kind::Staged(Stage::balanced_after(5 * MS))),
        ("fastest quorum only", Kind::FastestOnly),
    ];

    let mut all = Vec::new();
    for (name, kind) in kinds {
        let figures = measure(kind, calls).await;
        let per_hundred = figures.requests * 100 / calls;
        let [p50, p99, p999] = [500, 990, 999].map(|permille| figures.quantile(permille));
        eprintln!("{name}: {per_hundred} requests in 100 calls; p50 {p50:?}, p99 {p99:?}, p99.9 {p999:?}");
        all.push(figures);
    }
    all.try_into().unwrap_or_else(|_| unreachable!())
}

#[tokio::test(start_paused = true)]
async fn staging_saves_requests_and_keeps_tail_latency_low() {
    let calls = if std::env::var_os("GORUMS_SOAK").is_some() { 50_000 } else { 2_000 };

    let [plain, automatic, after, fastest] = compare(calls).await;

    assert_eq!(plain.requests, 5 * calls);
    for staged in [&automatic, &after] {
        assert!(staged.requests < 7 * plain.requests / 10, "{} of {}", staged.requests, plain.requests);
    }
    assert!(after.quantile(990) < 15 * MS, "{:?}", after.quantile(990));
    assert!(
        fastest.quantile(990) >= 40 * MS,
        "without a second stage, slow replies should set the tail latency"
    );
}
