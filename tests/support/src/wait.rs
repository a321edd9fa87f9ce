//! Waits for a future or a condition, and fails the test if that takes too long.

use std::time::{Duration, Instant};

use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

/// The timeout that turns a hang into a failure. It is generous, so that tests pass on a busy machine.
pub(crate) const HANG_LIMIT: Duration = Duration::from_secs(30);

/// Awaits a future, and panics if it takes more than 30 seconds.
pub async fn within<T>(what: &str, future: impl IntoFuture<Output = T>) -> T {
    timeout(HANG_LIMIT, future).await.unwrap_or_else(|_| timed_out(what, HANG_LIMIT))
}

/// Yields until a condition holds, and panics if that takes more than 30 seconds.
///
/// This never sleeps, so a paused clock does not advance. If the condition depends on a timer, use [`soon`]
/// or [`Polling`].
pub async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            yield_now().await;
        }
    };
    within(what, wait).await;
}

/// Checks a condition every few milliseconds until it holds, and panics after `limit` of real time.
pub async fn soon(what: &str, limit: Duration, condition: impl Fn() -> bool) {
    const INTERVAL: Duration = Duration::from_millis(5);

    let start = Instant::now();
    while !condition() {
        if start.elapsed() >= limit {
            timed_out(what, limit);
        }
        sleep(INTERVAL).await;
    }
}

/// A schedule for repeating a check until it succeeds.
#[derive(Clone, Copy, Debug)]
pub struct Polling {
    /// The pause between checks.
    pub interval: Duration,
    /// The time after which polling gives up.
    pub limit: Duration,
}

impl Polling {
    /// Repeats a check until it succeeds, and returns its output. Panics at the limit.
    ///
    /// This uses Tokio's clock, so it also works on a paused clock and in simulations.
    pub async fn until<C: Check>(self, what: &str, check: impl AsyncFnMut() -> C) -> C::Output {
        self.try_until(check).await.unwrap_or_else(|| timed_out(what, self.limit))
    }

    /// Like [`until`](Self::until), but returns `None` at the limit.
    pub async fn try_until<C: Check>(self, mut check: impl AsyncFnMut() -> C) -> Option<C::Output> {
        let poll = async {
            loop {
                if let Some(output) = check().await.into_output() {
                    return output;
                }
                sleep(self.interval).await;
            }
        };
        timeout(self.limit, poll).await.ok()
    }

    /// Like [`until`](Self::until), but blocks the thread and uses real time.
    #[track_caller]
    pub fn until_blocking<C: Check>(self, what: &str, mut check: impl FnMut() -> C) -> C::Output {
        let start = Instant::now();
        loop {
            if let Some(output) = check().into_output() {
                return output;
            }
            if start.elapsed() >= self.limit {
                timed_out(what, self.limit);
            }
            std::thread::sleep(self.interval);
        }
    }
}

/// The result of a check: `true` or `Some` if it succeeded.
pub trait Check {
    /// The value that a successful check produces.
    type Output;

    /// Returns the output, or `None` if the check failed.
    fn into_output(self) -> Option<Self::Output>;
}

impl Check for bool {
    type Output = ();

    fn into_output(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Check for Option<T> {
    type Output = T;

    fn into_output(self) -> Self {
        self
    }
}

#[track_caller]
fn timed_out(what: &str, limit: Duration) -> ! {
    panic!("timed out after {limit:?}: {what}")
}
