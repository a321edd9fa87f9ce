//! The protocols in simulations in which nodes crash and pause, and links are cut or slow.
//!
//! `GORUMS_SEEDS=2000` runs that many seeds, and `GORUMS_SEED=17` one.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod abd;
mod bracha;
mod commit;
mod erasure;
mod lock;
mod paxos;
mod planted;

use std::time::Duration;

use gorums::ConfigurationBuilder;
use gorums::testing::sim::{chance, random};
use test_support::{MS, Polling};
use tokio::time::{sleep, timeout};

/// From then on nothing is broken any more.
const HEALED: Duration = Duration::from_secs(4);
/// How long a protocol may take to make progress after the faults.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// Waits for that progress.
const RECOVERY: Polling = Polling { interval: Duration::from_millis(50), limit: RECOVERY_TIME };

/// Options that notice within half a second that a peer is gone.
fn impatient(nodes: ConfigurationBuilder) -> ConfigurationBuilder {
    nodes.connect_timeout(200 * MS).keepalive(200 * MS, 200 * MS).timeout(400 * MS)
}

/// Sleeps for a random time of less than `ms`.
async fn pause(ms: u64) {
    sleep(Duration::from_millis(random(0..ms))).await;
}

/// Runs an operation for a caller that often gives up within `ms`. Returns `None` if it did.
async fn maybe_cancel<T>(ms: u64, operation: impl Future<Output = T>) -> Option<T> {
    if chance(0.3) {
        timeout(Duration::from_millis(random(0..ms)), operation).await.ok()
    } else {
        Some(operation.await)
    }
}
