//! The timeout of appends, which measures a lack of progress.
//!
//! The appends of all groups to one peer share a queue, and arrive in order. So an append is not late while the peer still
//! answers appends before it, however long the queue is.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// A longer message gets one timeout for each such part. With the default of 10 s, links down to 210 kbit/s work.
const BYTES_PER_TIMEOUT: usize = 256 << 10;

/// How far a peer has answered the appends on one connection.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of the last append that was started. They count from 1.
    started: u64,
    /// The highest number that was answered. All appends before it have arrived.
    answered: u64,
    /// The sizes of the appends in flight, by their numbers.
    sizes: BTreeMap<u64, usize>,
}

impl Progress {
    /// Runs an append of `size` bytes. Returns `None` once a whole `timeout` has brought it no closer to its answer.
    ///
    /// # Cancel safety
    ///
    /// That of `append`.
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

    async fn stalled(&self, timeout: Duration) {
        let (mut ahead, mut since) = (self.ahead().0, Instant::now());
        loop {
            sleep(timeout).await;
            let (now_ahead, longest) = self.ahead();
            if now_ahead < ahead {
                (ahead, since) = (now_ahead, Instant::now());
            } else if since.elapsed() >= timeout.saturating_mul(longest.div_ceil(BYTES_PER_TIMEOUT) as u32) {
                return;
            }
        }
    }

    /// How many appends up to this one may not have arrived, and the size of the longest one.
    fn ahead(&self) -> (u64, usize) {
        let state = self.progress.lock();
        let sizes = state.sizes.range(state.answered + 1..).take_while(|(number, _)| **number <= self.number);
        (self.number.saturating_sub(state.answered), sizes.map(|(_, size)| *size).max().unwrap_or(0))
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.progress.lock().sizes.remove(&self.number);
    }
}
