//! Rate-limits the log lines that peers can trigger.

use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;

/// The maximum number of lines per period.
const LINES: u32 = 20;

/// A rate limiter for one kind of log line.
#[derive(Debug, Default)]
pub(crate) struct LogLimit(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    start: Option<Instant>,
    lines: u32,
    /// The number of lines suppressed since the last one was logged.
    suppressed: u64,
}

impl LogLimit {
    /// Returns `None` if this line must be suppressed. Otherwise, returns how many lines were suppressed
    /// before it.
    pub(crate) fn admit(&self, now: Instant, period: Duration) -> Option<u64> {
        let mut current = self.0.lock();
        if current.start.is_none_or(|start| now - start >= period) {
            current.start = Some(now);
            current.lines = 0;
        }

        if current.lines == LINES {
            current.suppressed += 1;
            return None;
        }

        current.lines += 1;
        Some(std::mem::take(&mut current.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_lines_are_suppressed_and_counted() {
        const PERIOD: Duration = Duration::from_secs(10);
        let start = Instant::now();
        let limit = LogLimit::default();
        let admitted =
            |count, at| -> Vec<u64> { (0..count).filter_map(|_| limit.admit(start + at, PERIOD)).collect() };

        assert_eq!(admitted(100, Duration::ZERO), [0; LINES as usize]);
        assert_eq!(admitted(3, PERIOD / 2), [0; 0]);
        assert_eq!(admitted(3, PERIOD), [83, 0, 0]);
        assert_eq!(admitted(2, 3 * PERIOD), [0, 0]);
    }
}
