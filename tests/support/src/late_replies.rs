//! A simulated fault that delivers replies to a leader after it has been deposed.

use std::time::Duration;

use gorums_core::testing::Traffic;
use gorums_core::testing::sim::{Host, Sim, random};
use tokio::time::sleep;

/// How long the node's requests keep arriving after its replies have stopped. A busy leader sends a few
/// appends in that time.
const ONE_WAY: Duration = Duration::from_millis(100);
/// How much the links' delays may differ, in milliseconds. This lets the node react to one peer's replies
/// before it receives another's.
const SPREAD_MS: u64 = 20;

/// Delays everything that the other nodes send to `node` by about `delay`, and soon afterwards holds its own
/// messages to them. Clients can reach the node throughout. Returns when the first replies have arrived; the
/// last delayed messages take another `delay`.
///
/// If the other nodes elect a leader in the meantime, the node receives acknowledgements from before the
/// election, and learns of its successor only later. The built-in faults almost never produce this schedule.
/// They rarely combine a long delay in one direction with silence in the other, and a held link releases the
/// old replies together with the news of the election.
pub async fn delay_replies(sim: &Sim, node: &Host, delay: Duration) {
    let is_peer = |host: &Host| host != node && node.nodes().iter().any(|(_, peer)| *peer == host.address());
    let peers: Vec<_> = sim.hosts().into_iter().filter(is_peer).collect();

    for peer in &peers {
        let extra = Duration::from_millis(random(0..=SPREAD_MS));
        sim.set_traffic(peer, node, Traffic::Delay(delay + extra));
    }
    sleep(ONE_WAY).await;

    for peer in &peers {
        sim.set_traffic(node, peer, Traffic::Hold);
    }
    sleep(delay).await;

    for peer in &peers {
        sim.set_traffic(peer, node, Traffic::Forward);
        sim.set_traffic(node, peer, Traffic::Forward);
    }
}
