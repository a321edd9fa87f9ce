//! The time limits for closing a pool, and the work that is lost when they expire.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tokio::time::Instant;

/// This equals the default call timeout, so every call with default options can finish.
const DEFAULT_TOTAL: Duration = Duration::from_secs(5);
/// This covers a round trip on almost any link.
const DEFAULT_GRACE: Duration = Duration::from_secs(1);

/// How long a closing configuration or a stopping server waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DrainTimeout {
    /// The limit for accepted work.
    pub(crate) total: Duration,
    /// The shorter limit for what may never end: open-ended streaming calls, and silent peers with no work
    /// left. `None` if the user has chosen the timeout, which then applies to these too.
    pub(crate) grace: Option<Duration>,
}

impl DrainTimeout {
    pub(crate) const DEFAULT: Self = Self { total: DEFAULT_TOTAL, grace: Some(DEFAULT_GRACE) };

    pub(crate) fn exactly(total: Duration) -> Self {
        Self { total, grace: None }
    }

    /// Returns whether a call with this deadline could outlast a drain that begins now. Such a streaming call
    /// is *open-ended*.
    pub(crate) fn is_outlasted_by(self, deadline: Option<Instant>) -> bool {
        deadline.is_none_or(|deadline| deadline.saturating_duration_since(Instant::now()) > self.total)
    }
}

/// The accepted work that a graceful stop could not finish.
///
/// [`try_close`](crate::ConfigurationExt::try_close) and [`try_shutdown`](crate::ServerHandle::try_shutdown)
/// return this error. Everything is stopped regardless.
///
/// ```
/// # async fn run(configuration: gorums::Configuration) {
/// if let Err(lost) = configuration.try_close().await {
///     eprintln!("the replicas may need repair: {lost}");
/// }
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrainError {
    /// Requests that nodes [missed](crate::NodeStats::missed) while the configuration was closing.
    pub missed_requests: u64,
    /// Streams that were closed with requests or replies in flight, which may or may not have arrived.
    pub interrupted_streams: u64,
    /// Handlers and [detached](crate::ServerContext::detach) tasks that were dropped before they finished.
    pub dropped_handlers: u64,
}

impl DrainError {
    /// Returns `Ok` if nothing was lost.
    pub(crate) fn into_result(self) -> Result<(), Self> {
        if self == Self::default() { Ok(()) } else { Err(self) }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            missed_requests: self.missed_requests + other.missed_requests,
            interrupted_streams: self.interrupted_streams + other.interrupted_streams,
            dropped_handlers: self.dropped_handlers + other.dropped_handlers,
        }
    }

    /// Logs the loss, for a stop that cannot return it. A node that is down misses requests whether or not the
    /// caller is stopping, so that alone is not worth a warning.
    pub(crate) fn log(self) {
        if self.interrupted_streams + self.dropped_handlers > 0 {
            tracing::warn!("{self}");
        } else {
            tracing::info!("{self}");
        }
    }
}

impl fmt::Display for DrainError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { missed_requests, interrupted_streams, dropped_handlers } = self;
        write!(
            f,
            "stopped with unfinished work (missed requests: {missed_requests}, interrupted streams: \
             {interrupted_streams}, dropped handlers: {dropped_handlers}): a peer is down, or the work needs a \
             longer `drain_timeout`"
        )
    }
}

impl std::error::Error for DrainError {}

/// Counts the work that a closing pool gives up on.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    interrupted_streams: AtomicU64,
    dropped_handlers: AtomicU64,
}

impl Losses {
    pub(crate) fn record_interrupted_streams(&self, count: usize) {
        self.interrupted_streams.fetch_add(count as u64, SeqCst);
    }

    pub(crate) fn record_dropped_handlers(&self, count: usize) {
        self.dropped_handlers.fetch_add(count as u64, SeqCst);
    }

    pub(crate) fn snapshot(&self) -> DrainError {
        DrainError {
            missed_requests: 0,
            interrupted_streams: self.interrupted_streams.load(SeqCst),
            dropped_handlers: self.dropped_handlers.load(SeqCst),
        }
    }
}
