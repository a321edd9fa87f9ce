//! Reports that a node lags: in its state, and with a line in the log when the lag begins and when it ends.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::link::channel::Channel;
use crate::link::state::Connectivity;
use crate::link::stats::NodeStats;

/// How often to check whether the node keeps up again.
const INTERVAL: Duration = Duration::from_millis(100);

/// For how many intervals late replies keep a node lagging. Those of a streaming call may never end.
const MAX_BUSY: u32 = 50;

/// After this time a node that has caught up is trusted as before, unless it lags again.
const PROBATION: Duration = Duration::from_secs(10);

/// A node lags from now on.
pub(crate) fn begin(channel: &Arc<Channel>) {
    channel.change_connectivity(Connectivity::is_up, Connectivity::Lagging);
    let (node, address) = (channel.id(), channel.address());
    tracing::warn!(%node, %address, "node does not keep up: calls that do not need it no longer wait for it");
    let (closing, watch) =
        (channel.pool().closing().clone(), until_caught_up(Arc::downgrade(channel), channel.stats().missed));
    channel.pool().spawn(async move {
        closing.run_until_cancelled(watch).await;
    });
}

async fn until_caught_up(channel: Weak<Channel>, missed_before: u64) {
    let (mut before, mut busy) = (NodeStats::default(), 0);
    let lag = loop {
        sleep(INTERVAL).await;
        let Some(channel) = channel.upgrade() else { return };
        // The queue also empties when its requests expire. If the node still answers old requests, its window may be full,
        // and calls would only wait for it once more.
        let stats =
            NodeStats { queue: channel.with_queue(|queue| queue.counts()), ..channel.endpoint.stats(0) };
        let is_unused = stats.queue.queued == 0 && stats.queue.offered == before.queue.offered;
        let is_busy = is_unused && stats.late_replies > before.late_replies && busy < MAX_BUSY;
        (before, busy) = (stats, busy + u32::from(is_busy));
        if !is_busy && channel.with_queue(|queue| queue.catches_up(Instant::now())) {
            channel.change_connectivity(Connectivity::is_up, Connectivity::Up);
            let (node, address) = (channel.id(), channel.address());
            let missed = channel.stats().missed - missed_before;
            tracing::info!(%node, %address, missed, "node keeps up again, but has missed requests");
            break channel.with_queue(|queue| queue.lags_so_far());
        }
        if !channel.with_queue(|queue| queue.lags()) {
            // Its connection broke, which has its own lines. There may be a new one since before the lag was noted.
            channel.change_connectivity(Connectivity::is_up, Connectivity::Up);
            return;
        }
    };
    sleep(PROBATION).await;
    if let Some(channel) = channel.upgrade() {
        channel.with_queue(|queue| queue.trust_after(lag));
    }
}
