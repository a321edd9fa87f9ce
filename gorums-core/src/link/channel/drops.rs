//! Logs the messages that a full queue drops. The first drop is logged immediately, and later ones in
//! periodic summaries.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;

use crate::link::channel::Channel;
use crate::link::endpoint::state::Connectivity;
use crate::util::sync::watch;

/// Drops are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The state that limits how often a channel logs dropped messages.
#[derive(Debug, Default)]
pub(crate) struct DropLog {
    /// The number of dropped messages that have already been logged.
    logged_drops: AtomicU64,
    /// Whether a task is running that will log further drops at the end of the current interval.
    is_log_task_running: AtomicBool,
}

/// Logs a dropped message and starts the periodic log task. Does nothing if that task is already running.
pub(crate) fn on_message_dropped(channel: &Arc<Channel>) {
    let is_log_task_running = &channel.drop_log.is_log_task_running;
    if !is_log_task_running.load(SeqCst) && !is_log_task_running.swap(true, SeqCst) {
        log_new_drops(channel);

        let _runtime = channel.pool().enter_home_runtime();
        let task = log_drops_periodically(Arc::downgrade(channel), channel.endpoint.connectivity());
        channel.pool().spawn(task);
    }
}

/// Logs how many messages were dropped since the last log line. Returns false if there were none.
fn log_new_drops(channel: &Channel) -> bool {
    let total = channel.with_queue(|queue| queue.counts().dropped);
    let new = total.saturating_sub(channel.drop_log.logged_drops.fetch_max(total, SeqCst));
    if new > 0 {
        let node = channel.id();
        let address = channel.address();
        tracing::warn!(%node, %address, dropped = new, total, "queue full, dropped");
    }
    new > 0
}

/// Logs new drops after each interval, until an interval has none or the node is closed.
async fn log_drops_periodically(channel: Weak<Channel>, mut connectivity: watch::Receiver<Connectivity>) {
    loop {
        // This wait also ends when the node is dropped, because that drops the sender.
        let closed = connectivity.wait_for(|state| matches!(state, Connectivity::Closed));
        let is_closed = timeout(LOG_INTERVAL, closed).await.is_ok();
        let Some(channel) = channel.upgrade() else { return };

        // Clear the flag before counting the drops, so that a concurrent drop is either counted here or
        // starts a new log task.
        let is_log_task_running = &channel.drop_log.is_log_task_running;
        is_log_task_running.store(false, SeqCst);
        if !log_new_drops(&channel) || is_closed || is_log_task_running.swap(true, SeqCst) {
            return;
        }
    }
}
