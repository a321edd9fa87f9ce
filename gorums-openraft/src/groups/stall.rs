//! Abandons a snapshot transfer that has stopped making progress, so that the leader sends it again.
//!
//! The receiver keeps the time, because only it can tell a slow transfer from a stalled one. The sender
//! buffers many megabytes, and hears nothing while the snapshot is being installed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

/// The shortest stall timeout. One chunk per minute is 35 kbit/s. openraft's `install_snapshot_timeout`
/// applies only if it is longer, because its default of 200 ms would abandon healthy transfers.
const MIN_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The stall timeout for one replica's incoming snapshots.
///
/// It doubles after each stall until a transfer succeeds. A step that is merely slow, such as syncing a large
/// file, therefore cannot make every attempt fail.
#[derive(Debug)]
pub(super) struct StallTimeout {
    consecutive_stalls: AtomicU32,
    transfers: Arc<Transfers>,
}

impl StallTimeout {
    pub(super) fn new(transfers: Arc<Transfers>) -> Self {
        Self { consecutive_stalls: AtomicU32::new(0), transfers }
    }

    /// Runs `transfer` for as long as it keeps notifying `progress`. If it stalls, returns the timeout that
    /// expired. `configured` is openraft's `install_snapshot_timeout`.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe if `transfer` is.
    pub(super) async fn watch<T, E>(
        &self,
        configured: Duration,
        progress: &Notify,
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<Result<T, E>, Duration> {
        let factor = 2_u32.saturating_pow(self.consecutive_stalls.load(Ordering::Relaxed));
        let limit = configured.max(MIN_STALL_TIMEOUT).saturating_mul(factor);
        let _counted = self.transfers.0.clone();

        tokio::select! {
            biased;
            result = transfer => {
                if result.is_ok() {
                    self.consecutive_stalls.store(0, Ordering::Relaxed);
                }
                Ok(result)
            }
            () = self.stalled(limit, progress) => {
                self.consecutive_stalls.fetch_add(1, Ordering::Relaxed);
                Err(limit)
            }
        }
    }

    /// Waits until a transfer has been idle for `limit`. Concurrent transfers may be sharing one link, so
    /// each counts only its share of the time.
    async fn stalled(&self, limit: Duration, progress: &Notify) {
        let mut idle = Duration::ZERO;
        while idle < limit {
            idle = match timeout(limit, progress.notified()).await {
                Ok(()) => Duration::ZERO,
                Err(_) => idle.saturating_add(limit / self.transfers.count()),
            };
        }
    }
}

/// Counts the snapshots that a process is receiving. Each transfer holds a clone of the `Arc`.
#[derive(Debug, Default)]
pub(super) struct Transfers(Arc<()>);

impl Transfers {
    fn count(&self) -> u32 {
        Arc::strong_count(&self.0) as u32 - 1
    }
}
