//! Tests that no acknowledged write is lost when all nodes repeatedly lose power simultaneously under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ::common::boxed;
use ::common::testing::length;
use storage::{Options, Store};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use crate::world::{MS, World};

const WRITERS: usize = 16;

/// Writes increasing numbers to a key, and records the last one that was acknowledged.
async fn write(store: Store, key: usize, acknowledged: Arc<AtomicU64>, first: u64) {
    for number in first.. {
        match store.put(format!("k{key}"), number.to_string()).await {
            Ok(()) => acknowledged.store(number, Relaxed),
            Err(_) => sleep(MS).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_acknowledged_write_is_lost_when_all_nodes_lose_power() {
    let mut world = World::start(3, Options::default()).await;
    // With random delays, the most recent writes reach only some of the nodes.
    world.delay_requests(Some(7));
    let acknowledged: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();

    for round in 1..=length(3, 50) {
        let store = world.client(round);
        let first = u64::from(round) * 1_000_000;
        let mut writers = JoinSet::new();
        for (key, acknowledged) in acknowledged.iter().enumerate() {
            writers.spawn(boxed(write(store.clone(), key, acknowledged.clone(), first)));
        }

        sleep(MS * (100 + 13 * (round % 10))).await;
        // Disk operations take no virtual time, so yield a varying number of times to cut the power at
        // different points within the same millisecond.
        for _ in 0..7 * round {
            yield_now().await;
        }
        world.kill_all().await;
        writers.shutdown().await;

        let last = acknowledged.iter().map(|last| last.load(Relaxed));
        assert!(last.clone().all(|last| last > first), "too few writes in round {round}");

        (1..=3).for_each(|node| world.start_node(node));
        for (key, last) in last.enumerate() {
            let found = store.get(format!("k{key}")).await.unwrap().unwrap_or_default();
            let found = std::str::from_utf8(&found).unwrap().parse().unwrap_or(0);
            assert!(found >= last, "round {round}: {last} was acknowledged, but the store has {found}");
        }
    }
}
