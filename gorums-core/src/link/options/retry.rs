//! When nodes are asked again.

use std::time::Duration;

use crate::error::NodeError;
use crate::link::redial::Backoff;

/// Which nodes a call asks again after a failure, how often, and when.
///
/// A node is asked again if its error is [transient](NodeError::is_transient) and a retry is safe: the request
/// cannot have taken effect, or its method is idempotent. Nodes that have replied are not asked again.
///
/// A failure that can still be retried does not count against the quorum. The call ends at its deadline, even
/// if there are attempts left. Its error then has the last failure of each node. If any attempt may have taken
/// effect, the error is [ambiguous](NodeError::is_ambiguous), whatever happened to the last one.
///
/// [`Backoff`] sets the pauses between attempts. They grow exponentially, with full jitter, so that callers
/// that failed together do not retry together.
///
/// Only rpcs and quorum calls are retried. One-way and streaming calls are not, nor are
/// [staged](crate::QuorumCall::staged) ones, which ask the next node instead. Unsent requests, and idempotent
/// ones whose connection broke, are sent after a reconnect even without a `Retry`.
///
/// - *Order*: a node that is asked again gets the request at that time, which may be after calls that were
///   started later.
/// - *Cancel safety*: nodes are asked again while the call is polled. Dropping the call stops the retries.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums_core::ConfigError> {
/// use std::time::Duration;
///
/// use gorums_core::{Backoff, CallOptions, Configuration, Retry};
///
/// let backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(2) };
/// let configuration = Configuration::builder()
///     .nodes(["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"])
///     .call_options(CallOptions::new().retry(Retry::up_to(5).backoff(backoff)))
///     .connect_lazy()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    pub(crate) attempts: u32,
    backoff: Backoff,
    pub(crate) filter: Option<fn(&NodeError) -> bool>,
}

/// The shortest wait.
const LEAST: Duration = Duration::from_millis(1);
/// The longest wait: beyond any deadline, and short enough to be added to the time.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

impl Retry {
    /// Asks each node up to `attempts` times in all, so that 1 means no retry. The first wait is up to 20 ms,
    /// and the longest up to 1 s.
    pub fn up_to(attempts: u32) -> Self {
        let backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_secs(1) };
        Self { attempts, backoff, filter: None }
    }

    /// Asks each node again until the deadline of the call. Use it where nodes restart or elect a leader, which
    /// takes longer than a few attempts.
    pub fn until_deadline() -> Self {
        Self::up_to(u32::MAX)
    }

    /// Sets the waits before further attempts. Each is at least 1 ms.
    #[must_use]
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// Retries only after errors for which `filter` returns true, and only where this is safe.
    #[must_use]
    pub fn only(mut self, filter: fn(&NodeError) -> bool) -> Self {
        self.filter = Some(filter);
        self
    }

    /// How long to wait for a node that has failed `failures` times.
    pub(crate) fn wait(&self, failures: u32, jitter: f64) -> Duration {
        self.backoff.wait(failures, jitter).clamp(LEAST, LONGEST)
    }
}
