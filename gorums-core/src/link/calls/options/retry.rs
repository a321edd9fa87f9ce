//! The retry policy.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::NodeError;
use crate::link::backoff::Backoff;

/// A retry policy: which failed nodes a call retries, how often, and when.
///
/// A node is retried if its error is [transient](NodeError::is_transient) and retrying is safe: the request
/// cannot have taken effect, or its method is idempotent. A node that has replied is retried only if
/// [`map_reply`](crate::QuorumCall::map_reply) turns its reply into a transient error, and the method is
/// idempotent.
///
/// A failure that can still be retried does not count against the quorum. The call ends at its deadline, even
/// if attempts remain. Its error then reports each node's last failure. If any attempt may have taken effect,
/// the error is [ambiguous](NodeError::is_ambiguous), regardless of the last attempt's outcome.
///
/// [`Backoff`] sets the delays between attempts. They grow exponentially, with full jitter, so that callers
/// that failed together do not retry together.
///
/// While a node is [overloaded](crate::NodeErrorKind::Overloaded), the retry budget is one per ten calls to
/// the method, and up to ten unused retries can accumulate. When the budget is exhausted, failures are final.
///
/// Only RPCs and quorum calls are retried; one-way calls, streaming calls and uploads are not.
/// [Staged](crate::QuorumCall::staged) calls and failovers retry in [rounds](Self::rounds). Unsent requests, and
/// idempotent ones whose connection broke, are sent after a reconnect even without a `Retry`.
///
/// - *Order*: a retried request may reach its node after calls that were started later.
/// - *Cancel safety*: retries happen only while the call is polled. Dropping the call stops the retries.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use std::time::Duration;
///
/// use gorums::{Backoff, CallOptions, Configuration, Retry};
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
    attempts: u32,
    attempt_timeout: Option<Duration>,
    backoff: Backoff,
    filter: Option<fn(&NodeError) -> bool>,
    has_rounds: bool,
}

/// The shortest delay before a retry.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
/// The longest delay before a retry. This cap prevents overflow when the delay is added to an `Instant`.
const MAX_RETRY_DELAY: Duration = Duration::from_hours(24);

impl Retry {
    /// Makes up to `attempts` attempts per node in total, so 1 means no retries. The maximum delay starts at
    /// 20 ms and grows to 1 s.
    pub fn up_to(attempts: u32) -> Self {
        let backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_secs(1) };
        Self { attempts, attempt_timeout: None, backoff, filter: None, has_rounds: false }
    }

    /// Retries each node until the call's deadline. Use it to survive restarts and elections, which take longer
    /// than a few attempts.
    pub fn until_deadline() -> Self {
        Self::up_to(u32::MAX)
    }

    /// Sets the delays between attempts. Each delay is at least 1 ms.
    #[must_use]
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = backoff;
        self
    }

    /// Retries only after errors for which `filter` returns true, and only when it is safe.
    #[must_use]
    pub fn only(mut self, filter: fn(&NodeError) -> bool) -> Self {
        self.filter = Some(filter);
        self
    }

    /// Cancels an attempt that gets no reply within `timeout`. By default, an attempt can run until the
    /// call's deadline.
    ///
    /// The attempt fails with [`DeadlineExceeded`](crate::NodeErrorKind::DeadlineExceeded). If its request
    /// was sent, it may have taken effect, so only an idempotent method gets another attempt. The node still
    /// sees the call's overall deadline.
    ///
    /// An [uncancellable](crate::QuorumCall::uncancellable) call ignores this setting.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = Some(timeout);
        self
    }

    /// Extends a configuration's policy to its [failovers](crate::Rpc::failover) and
    /// [staged](crate::QuorumCall::staged) calls, which otherwise ask each node once. A policy that you set on
    /// such a call itself does not need this method.
    ///
    /// When the call runs out of nodes, it [backs off](Self::backoff) and then retries the failed nodes in
    /// another *round*. This lets it survive an election or a restart.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn run(nodes: gorums::Configuration) {
    /// let retry = gorums::Retry::until_deadline().rounds().attempt_timeout(Duration::from_secs(1));
    /// let nodes = nodes.with_options(gorums::CallOptions::new().retry(retry));
    /// # }
    /// ```
    ///
    /// - A node is retried after any error that triggers a failover: transient errors, `FAILED_PRECONDITION`,
    ///   `UNIMPLEMENTED`, and those with a [hint](crate::Rpc::failover_with). [`only`](Self::only) narrows
    ///   this set.
    /// - [`up_to`](Self::up_to) counts the rounds, including the first.
    ///   [`attempt_timeout`](Self::attempt_timeout) limits the wait for each node.
    /// - A round tries nodes in the order they failed, except that those that timed out come last. It skips
    ///   nodes that have replied or are still working on the request.
    /// - A request that may have taken effect is resent only if its method is idempotent. Otherwise, a
    ///   failover ends with an [ambiguous](NodeError::is_ambiguous) error, and a staged call continues
    ///   without that node.
    /// - A staged call replaces a retryable node with the next one in order, even if its rule cannot use the
    ///   replacement.
    /// - A node is not retried if the retry budget is exhausted. A failover then runs at most one more round.
    /// - A failover skips a node that is down, and retries it in the next round. With `wait_for_ready`, it waits
    ///   for the node in the last round.
    #[must_use]
    pub fn rounds(mut self) -> Self {
        self.has_rounds = true;
        self
    }

    pub(crate) fn has_rounds(&self) -> bool {
        self.has_rounds
    }

    /// Returns a copy of the policy that never retries.
    pub(crate) fn without_retries(self) -> Self {
        Self { attempts: 1, ..self }
    }

    pub(crate) fn without_attempt_timeout(self) -> Self {
        Self { attempt_timeout: None, ..self }
    }

    pub(crate) fn per_attempt_timeout(&self) -> Option<Duration> {
        self.attempt_timeout
    }

    pub(crate) fn has_retries_or_attempt_timeout(&self) -> bool {
        self.attempts > 1 || self.attempt_timeout.is_some()
    }

    pub(crate) fn has_attempts_after(&self, attempts: u32) -> bool {
        attempts < self.attempts
    }

    /// Returns when an attempt that starts at `now` times out.
    pub(crate) fn attempt_deadline(&self, now: Instant) -> Option<Instant> {
        now.checked_add(self.attempt_timeout?)
    }

    /// Returns whether to retry after `attempts` attempts, the last of which failed with `error`.
    pub(crate) fn wants_retry(&self, error: &NodeError, attempts: u32) -> bool {
        error.is_transient() && self.allows_retry(error, attempts)
    }

    /// Like [`wants_retry`](Self::wants_retry), but does not require the error to be transient.
    pub(crate) fn allows_retry(&self, error: &NodeError, attempts: u32) -> bool {
        self.has_attempts_after(attempts) && self.filter.is_none_or(|filter| filter(error))
    }

    /// Returns the delay before retrying a node that has failed `failures` times.
    pub(crate) fn retry_delay(&self, failures: u32, jitter: f64) -> Duration {
        self.backoff.jittered_delay(failures, jitter).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)
    }
}
