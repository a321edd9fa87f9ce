//! Tests that a node that has missed many writes catches up soon after it restarts, without slowing down
//! clients.

use std::fmt::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ::common::boxed;
use ::common::testing::{MS, SECOND, alone, length, percentile, report};
use gorums::Configuration;
use storage::Store;
use storage::proto::{NodeStatus, RegistersNodeClient};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::{Cluster, store};

const VALUE: [u8; 128] = [b'x'; 128];

/// Clients that alternate between putting and getting a key, with a pause after each call.
struct Clients {
    done: Arc<AtomicBool>,
    /// Each task returns its put latencies and its get latencies.
    running: JoinSet<[Vec<Duration>; 2]>,
}

impl Clients {
    fn start(store: &Store) -> Self {
        let done = Arc::<AtomicBool>::default();
        let mut running = JoinSet::new();
        for number in 0..16 {
            let store = store.clone();
            let done = done.clone();
            running.spawn(async move {
                let key = format!("client{number}");
                let mut latencies = [Vec::new(), Vec::new()];
                while !done.load(Relaxed) {
                    let begun = Instant::now();
                    store.put(key.clone(), &VALUE[..]).await.unwrap();
                    latencies[0].push(begun.elapsed());
                    sleep(5 * MS).await;

                    let begun = Instant::now();
                    store.get(key.clone()).await.unwrap();
                    latencies[1].push(begun.elapsed());
                    sleep(5 * MS).await;
                }
                latencies
            });
        }

        Self { done, running }
    }

    /// Stops the clients and returns the 99th percentile latencies of their puts and gets.
    async fn stop(self) -> [Duration; 2] {
        self.done.store(true, Relaxed);
        let all = self.running.join_all().await;
        [0, 1].map(|kind| {
            let mut latencies: Vec<_> = all.iter().flat_map(|client| client[kind].clone()).collect();
            percentile(&mut latencies, 99)
        })
    }
}

async fn put_all(store: &Store, keys: Range<u32>) {
    let mut writers = JoinSet::new();
    for first in 0..64 {
        let store = store.clone();
        let keys = keys.clone();
        writers.spawn(boxed(async move {
            for key in keys.skip(first).step_by(64) {
                store.put(format!("k{key:06}"), &VALUE[..]).await.unwrap();
            }
        }));
    }
    writers.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn node_that_missed_many_writes_catches_up() {
    let _alone = alone().await;
    let cluster = Cluster::new("absence");
    let missed = length(5_000, 100_000);
    let mut servers: Vec<_> = (1..=3).map(|id| cluster.start(id)).collect();

    let store = store(&cluster.addresses);
    let nodes = Configuration::builder().nodes(&cluster.addresses).connect_lazy().unwrap();
    let status = async |node: u32| nodes.node(node).unwrap().report(()).await.unwrap_or_default();
    let hints = |status: &NodeStatus| status.peers.iter().map(|peer| peer.hints).sum::<u64>();

    // Latency depends on the number of keys, so fill the store before measuring the baseline.
    put_all(&store, 0..missed).await;
    let clients = Clients::start(&store);
    sleep(length(2 * SECOND, 10 * SECOND)).await;
    let before = clients.stop().await;

    servers[2].process.kill();
    let begun = Instant::now();
    put_all(&store, missed..2 * missed).await;
    let away = begun.elapsed();
    while hints(&status(1).await) + hints(&status(2).await) < missed.into() {
        sleep(20 * MS).await;
    }

    let clients = Clients::start(&store);
    servers[2] = cluster.start(3);
    let begun = Instant::now();
    loop {
        let [one, two, three] = [status(1).await, status(2).await, status(3).await];
        if three.keys >= (2 * missed).into() && hints(&one) + hints(&two) == 0 {
            break;
        }
        assert!(begun.elapsed() < 60 * SECOND, "{three:?}");
        sleep(200 * MS).await;
    }
    let repaired = begun.elapsed();
    let during = clients.stop().await;

    let mut figures =
        format!("{missed} writes missed in {away:.1?}, all there {repaired:.1?} after the return");
    for (kind, name) in ["puts", "gets"].into_iter().enumerate() {
        write!(figures, "; p99 of {name} {:.1?}, {:.1?} before", during[kind], before[kind]).unwrap();
    }

    report("absence", &figures);

    // A short run has few samples, so it gets a looser limit.
    let limit = length(5.0, 1.5);
    for (during, before) in during.into_iter().zip(before) {
        assert!(during < before.mul_f64(limit), "{figures}");
    }
}
