//! Logs why the accept loop cannot accept connections, and decides whether it pauses after an error.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::log_limit::LogLimit;

/// The pause after an accept error. It is long enough to keep a failing listener from spinning, and short
/// enough that waiting clients do not time out.
const PAUSE: Duration = Duration::from_millis(100);

/// A broken listener may report connection errors forever, so after a burst of this many, the loop pauses
/// after every error. This is the size of a typical listen backlog.
const MAX_SKIPPED: u32 = 1024;

/// Clients can cause connection errors, so these are logged no more often than rejected connections are.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The recent errors of a listener.
#[derive(Default)]
pub(super) struct AcceptFailures {
    /// The number of errors skipped in the current burst.
    skipped: u32,
    /// When the current burst of errors ends, unless the listener reports another error first.
    burst_end: Option<Instant>,
    log_limit: LogLimit,
    /// When the server was last logged as full.
    logged_full_at: Option<Instant>,
}

impl AcceptFailures {
    /// Logs an error, and returns how long to pause before accepting again.
    pub(super) fn record(&mut self, error: &io::Error, now: Instant) -> Option<Duration> {
        if self.burst_end.replace(now + PAUSE).is_some_and(|end| now > end) {
            self.reset();
        }

        if is_connection_error(error) && self.skipped < MAX_SKIPPED {
            self.skipped += 1;
            if let Some(suppressed) = self.log_limit.admit(now, LOG_PERIOD) {
                tracing::warn!(%error, suppressed, "could not accept a connection");
            }
            return None;
        }

        tracing::warn!(%error, "could not accept a connection");
        // Extend the burst past the end of the pause, so that the pause itself does not count as an
        // error-free period.
        self.burst_end = Some(now + 2 * PAUSE);
        Some(PAUSE)
    }

    /// Logs that the server is full. It fills up again whenever a client replaces another, so this logs at
    /// most once per period.
    pub(super) fn record_full(&mut self, limit: usize, now: Instant) {
        if self.logged_full_at.is_none_or(|logged| now - logged >= LOG_PERIOD) {
            self.logged_full_at = Some(now);
            tracing::warn!(limit, "the server has reached its `max_connections`, so new clients must wait");
        }
    }

    /// Ends a burst of errors.
    pub(super) fn reset(&mut self) {
        self.skipped = 0;
    }
}

/// Returns whether the error affects only one connection. Other errors, such as running out of file
/// descriptors, affect the whole listener.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::BrokenPipe
            | ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::Interrupted
            | ErrorKind::NotConnected
            | ErrorKind::TimedOut
            | ErrorKind::WouldBlock
            // On Linux, `accept` returns the pending network errors of the new socket.
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkDown
            | ErrorKind::NetworkUnreachable
            // A custom transport uses these error kinds to report a failed handshake.
            | ErrorKind::InvalidData
            | ErrorKind::UnexpectedEof
    )
}
