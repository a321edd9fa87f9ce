//! Exponential back-off with full jitter, as described in "Exponential Backoff And Jitter" (AWS Architecture
//! Blog, 2015). This module is pure logic.

use std::time::Duration;

/// The delays between attempts to reconnect to a node or [retry](crate::Retry) a call.
///
/// Each delay is random, between zero and a limit. The limit starts at `initial` and doubles with each
/// attempt up to `max`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use std::time::Duration;
///
/// use gorums::{Backoff, Configuration};
///
/// let backoff = Backoff { max: Duration::from_secs(1), ..Backoff::default() };
/// let nodes = Configuration::builder().nodes(["10.0.0.1:8080"]).backoff(backoff).connect_lazy()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The limit for the first delay; 100 ms by default.
    pub initial: Duration,
    /// The maximum delay; 5 s by default.
    pub max: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { initial: Duration::from_millis(100), max: Duration::from_secs(5) }
    }
}

impl Backoff {
    /// Returns the delay after `failures` consecutive failures, counting from 1. `jitter` should be uniformly
    /// distributed between 0 and 1.
    pub(crate) fn jittered_delay(&self, failures: u32, jitter: f64) -> Duration {
        let doublings = failures.saturating_sub(1).min(20);
        let limit = self.initial.saturating_mul(1 << doublings).min(self.max);
        limit.mul_f64(jitter.clamp(0.0, 1.0))
    }
}
