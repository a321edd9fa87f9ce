//! Runs the protocols in simulations where nodes crash and pause, and links are cut or slow.
//!
//! Set `GORUMS_SEEDS=2000` to run 2,000 seeds, or `GORUMS_SEED=17` to run only seed 17.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod abd;
mod bracha;
mod commit;
mod erasure;
mod leader;
mod lock;
mod log;
mod paxos;
mod planted;
mod scripted;
mod tree;

use std::time::Duration;

use gorums::ConfigurationBuilder;
use gorums::testing::sim::{chance, random};
use test_support::{MS, Polling};
use tokio::time::{sleep, timeout};

/// The simulated time at which all faults end.
const HEALED: Duration = Duration::from_secs(4);
/// How long a protocol may take to make progress after the faults.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// The settings for polling until a protocol makes progress after the faults.
const RECOVERY: Polling = Polling { interval: Duration::from_millis(50), limit: RECOVERY_TIME };

/// Sets short timeouts, which detect a dead peer within half a second.
fn impatient(nodes: ConfigurationBuilder) -> ConfigurationBuilder {
    nodes.connect_timeout(200 * MS).keepalive(200 * MS, 200 * MS).timeout(400 * MS)
}

/// Sleeps for a random duration of less than `ms` milliseconds.
async fn pause(ms: u64) {
    sleep(Duration::from_millis(random(0..ms))).await;
}

/// Runs an operation, but sometimes cancels it within `ms` milliseconds. Returns `None` if it was cancelled.
async fn maybe_cancel<T>(ms: u64, operation: impl Future<Output = T>) -> Option<T> {
    if chance(0.3) {
        timeout(Duration::from_millis(random(0..ms)), operation).await.ok()
    } else {
        Some(operation.await)
    }
}
