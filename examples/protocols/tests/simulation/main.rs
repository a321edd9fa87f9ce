//! The protocols in simulations in which nodes crash and pause, and links are cut or slow.
//!
//! `GORUMS_SEEDS=2000` runs that many seeds, and `GORUMS_SEED=17` one.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod abd;
mod bracha;
mod paxos;
mod planted;

use std::time::Duration;

use gorums::ConfigurationBuilder;
use gorums::testing::sim::random;

const MS: Duration = Duration::from_millis(1);
/// From then on nothing is broken any more.
const HEALED: Duration = Duration::from_secs(4);

/// Options that notice within half a second that a peer is gone.
fn impatient(nodes: ConfigurationBuilder) -> ConfigurationBuilder {
    nodes.connect_timeout(200 * MS).keepalive(200 * MS, 200 * MS).timeout(400 * MS)
}

/// Sleeps for a random time of less than `ms`.
async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(random(0..ms))).await;
}
