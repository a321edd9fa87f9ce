//! Reports that a node lags: in its state, and with a line in the log when the lag begins and when it ends.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::link::channel::Channel;
use crate::link::node::state::Connectivity;

/// How often to check whether a lagging node has caught up.
const LAG_RECOVERY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Marks the node as lagging, and starts a task that waits for its recovery.
pub(crate) fn mark_lagging_until_recovery(channel: &Arc<Channel>) {
    channel.set_connectivity_if(Connectivity::is_up, Connectivity::Lagging);
    let (node, address) = (channel.id(), channel.address());
    tracing::warn!(%node, %address, "node does not keep up: calls that do not need it no longer wait for it");
    let closing = channel.pool().closing().clone();
    let recovery = await_recovery(Arc::downgrade(channel), channel.endpoint.stats(0).missed);
    channel.pool().spawn(async move {
        closing.run_until_cancelled(recovery).await;
    });
}

async fn await_recovery(channel: Weak<Channel>, missed_before: u64) {
    loop {
        sleep(LAG_RECOVERY_CHECK_INTERVAL).await;
        let Some(channel) = channel.upgrade() else { return };
        let (has_caught_up, is_lagging) =
            channel.with_queue(|queue| (queue.try_end_lag(Instant::now()), queue.is_lagging()));
        // The lag is over if the node has caught up or reconnected. A reconnect is logged elsewhere.
        if !is_lagging {
            channel.set_connectivity_if(Connectivity::is_up, Connectivity::Up);
            if has_caught_up {
                let (node, address) = (channel.id(), channel.address());
                let missed = channel.endpoint.stats(0).missed - missed_before;
                tracing::info!(%node, %address, missed, "node keeps up again, but has missed requests");
            }
            return;
        }
    }
}
