//! A stall timeout for appends, which fires only when the peer stops making progress.
//!
//! Appends from all groups to one peer share a queue, and arrive in order. An append therefore does not time
//! out while the peer is still answering earlier ones, however long the queue is.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// A large append gets one timeout period for every this many bytes. With the default timeout of 10 s, this
/// supports links as slow as 210 kbit/s.
const BYTES_PER_TIMEOUT: usize = 256 << 10;

/// Tracks which appends on a connection the peer has answered.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the most recently started append. Numbers start at 1.
    started: u64,
    /// The highest sequence number that the peer has answered. All earlier appends have arrived.
    answered: u64,
    /// The sizes of the appends in flight, keyed by sequence number.
    sizes: BTreeMap<u64, usize>,
}

impl Progress {
    /// Runs an append of `size` bytes. Returns `None` if the peer answers neither this append nor any earlier
    /// one for a full `timeout`, which is extended for large appends.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe if `append` is.
    pub(super) async fn watch<T, E>(
        &self,
        size: usize,
        timeout: Duration,
        append: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, E>> {
        let in_flight = InFlight::new(self, size);
        let result = tokio::select! {
            biased;
            result = append => result,
            () = in_flight.stalled(timeout) => return None,
        };

        if result.is_ok() {
            let mut state = self.lock();
            state.answered = state.answered.max(in_flight.number);
        }
        Some(result)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct InFlight<'a> {
    progress: &'a Progress,
    number: u64,
}

impl<'a> InFlight<'a> {
    fn new(progress: &'a Progress, size: usize) -> Self {
        let mut state = progress.lock();
        state.started += 1;
        let number = state.started;
        state.sizes.insert(number, size);
        Self { progress, number }
    }

    /// Waits until the peer has stopped answering the appends up to and including this one.
    async fn stalled(&self, timeout: Duration) {
        let (mut ahead, _) = self.ahead();
        let mut since = Instant::now();

        loop {
            sleep(timeout).await;
            let (now_ahead, longest) = self.ahead();
            if now_ahead < ahead {
                ahead = now_ahead;
                since = Instant::now();
            } else if since.elapsed() >= timeout.saturating_mul(longest.div_ceil(BYTES_PER_TIMEOUT) as u32) {
                return;
            }
        }
    }

    /// Returns how many appends, up to and including this one, may not have arrived yet, and the size of the
    /// largest.
    fn ahead(&self) -> (u64, usize) {
        let state = self.progress.lock();
        let sizes = state.sizes.range(state.answered + 1..).take_while(|(number, _)| **number <= self.number);
        let longest = sizes.map(|(_, size)| *size).max().unwrap_or(0);
        (self.number.saturating_sub(state.answered), longest)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.progress.lock().sizes.remove(&self.number);
    }
}
