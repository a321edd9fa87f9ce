//! Abandons a snapshot transfer that has stopped making progress, so that the leader sends it again.
//!
//! The receiver keeps the time, because only it can tell a slow transfer from a stalled one. The sender
//! buffers many megabytes, and hears nothing while the snapshot is being installed.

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
#[derive(Debug, Default)]
pub(super) struct StallTimeout {
    consecutive_stalls: AtomicU32,
}

impl StallTimeout {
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
        let stalled = async { while timeout(limit, progress.notified()).await.is_ok() {} };

        tokio::select! {
            biased;
            result = transfer => {
                if result.is_ok() {
                    self.consecutive_stalls.store(0, Ordering::Relaxed);
                }
                Ok(result)
            }
            () = stalled => {
                self.consecutive_stalls.fetch_add(1, Ordering::Relaxed);
                Err(limit)
            }
        }
    }
}
