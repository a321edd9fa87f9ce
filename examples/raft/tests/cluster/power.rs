//! Tests power failures that hit all nodes at the same time, while writes are in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use raft::testing::Cluster;
use raft::{Client, Consistency, Defect, Error};
use test_support::soon;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::{MS, SECOND, length, report};
use crate::disks::wait_for_all_initial_members;

const SEED: u64 = 7;
const WRITERS: usize = 20;

/// An acknowledged write that a power failure has undone.
#[derive(Debug)]
struct LostWrite {
    acknowledged: u64,
    found: u64,
}

/// Writes increasing numbers to a key until cancelled, and records the last acknowledged one.
async fn write(client: Client, key: usize, acknowledged: Arc<AtomicU64>, from: u64) {
    for number in from.. {
        match client.put(format!("k{key}"), number.to_string()).await {
            Ok(_) => acknowledged.store(number, Relaxed),
            // The failed write may have taken effect, so continue with a higher number.
            Err(_) => sleep(10 * MS).await,
        }
    }
}

async fn number(client: &Client, key: usize) -> Result<u64, Error> {
    let value = client.get(format!("k{key}"), Consistency::Linearizable).await?.value;
    Ok(value.map_or(0, |value| std::str::from_utf8(&value).unwrap().parse().unwrap()))
}

/// Starts a cluster whose nodes do not sync their logs.
///
/// The cluster forms without the defect. Otherwise, a power failure would also erase its membership, and no
/// leader would be left to reveal a lost write.
async fn cluster_without_syncs() -> Cluster {
    let has_formed = Arc::new(AtomicBool::new(false));
    let is_defective = has_formed.clone();
    let builder = Cluster::builder(3).seed(SEED).options(move |options| {
        if is_defective.load(Relaxed) { options.with_defect(Defect::UnsyncedLog) } else { options }
    });

    let mut cluster = builder.start().await;

    // Applying the cluster id syncs the state, which would also save any write in the same batch.
    let all_have_id = || cluster.nodes().all(|node| node.cluster_id().is_some());
    soon("every node has the cluster id", 60 * SECOND, all_have_id).await;
    has_formed.store(true, Relaxed);

    for id in 1..=3 {
        cluster.stop(id).await;
        cluster.start(id).await;
    }
    cluster
}

/// Cuts the power once per round. Returns the number of acknowledged writes in the last round, or the first
/// write that was lost.
async fn cut_power(mut cluster: Cluster, rounds: u64) -> Result<u64, LostWrite> {
    let acknowledged: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();
    for round in 0..rounds {
        let client = cluster.client();
        let mut writers = JoinSet::new();
        for (key, acknowledged) in acknowledged.iter().enumerate() {
            writers.spawn(write(client.clone(), key, acknowledged.clone(), (round + 1) * 1_000_000));
        }

        let enough = 100 + 13 * round;
        while total(&acknowledged, round) < enough {
            sleep(Duration::from_micros(100)).await;
        }

        // Disk I/O takes no virtual time, so yield instead of sleeping to cut the power at a different
        // protocol step in each round.
        for _ in 0..7 * round {
            tokio::task::yield_now().await;
        }

        for id in 1..=3 {
            cluster.kill(id).await;
        }
        writers.shutdown().await;
        for id in 1..=3 {
            cluster.start(id).await;
        }

        let after = cluster.client();
        for (key, acknowledged) in acknowledged.iter().enumerate() {
            let acknowledged = acknowledged.load(Relaxed);
            let found = number(&after, key).await.expect("the cluster serves reads after a power failure");
            if found < acknowledged {
                return Err(LostWrite { acknowledged, found });
            }
        }
    }

    cluster.finish().await;
    Ok(total(&acknowledged, rounds - 1))
}

/// Returns the number of writes that were acknowledged in a round.
fn total(acknowledged: &[Arc<AtomicU64>], round: u64) -> u64 {
    let first = (round + 1) * 1_000_000;
    acknowledged.iter().map(|last| (last.load(Relaxed) + 1).saturating_sub(first)).sum()
}

/// Shows that [`cut_power`] can detect a lost write.
#[tokio::test(start_paused = true)]
async fn unsynced_log_loses_acknowledged_writes() {
    let cluster = cluster_without_syncs().await;

    let lost = cut_power(cluster, 1).await.expect_err("no write was lost");

    assert_eq!(lost.found, 0, "the key should be gone, although {} was acknowledged", lost.acknowledged);
}

/// The two followers form a majority, so a write can be committed and acknowledged before it reaches the
/// leader's disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_synced_only_by_followers_survives_power_failure() {
    let mut cluster = Cluster::builder(3).threads().start().await;
    let client = cluster.client();
    client.put("k1", "1").await.unwrap();
    wait_for_all_initial_members(&cluster).await;

    cluster.log_disk(cluster.leader().await).hold_syncs();
    client.put("k1", "2").await.unwrap();

    for id in 1..=3 {
        cluster.kill(id).await;
    }
    for id in 1..=3 {
        cluster.start(id).await;
    }

    assert_eq!(number(&cluster.client(), 1).await.unwrap(), 2);
    cluster.finish().await;
}

mod sustained {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "slow: runs for a fixed time"]
    async fn no_acknowledged_write_is_lost() {
        let rounds = length(10, 200);
        let cluster = Cluster::builder(3).seed(SEED).start().await;
        let last = cut_power(cluster, rounds).await.unwrap();

        report(
            "power failures",
            &format!("{rounds}, nothing lost; {last} writes were acknowledged before the last one"),
        );
    }
}
