//! Limits how many lines peers can add to the log.

use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;

/// So many lines at the most in each period.
const LINES: u32 = 20;

/// Counts the lines of one kind.
#[derive(Debug, Default)]
pub(crate) struct LogLimit(Mutex<Period>);

#[derive(Debug, Default)]
struct Period {
    start: Option<Instant>,
    lines: u32,
    /// Not logged, since the last line.
    suppressed: u64,
}

impl LogLimit {
    /// `None` if this line has to be left out. Otherwise, how many were left out before it.
    pub(crate) fn admit(&self, now: Instant, period: Duration) -> Option<u64> {
        let mut current = self.0.lock();
        if current.start.is_none_or(|start| now - start >= period) {
            (current.start, current.lines) = (Some(now), 0);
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
    fn a_flood_is_counted_and_not_told() {
        const PERIOD: Duration = Duration::from_secs(10);
        let (start, limit) = (Instant::now(), LogLimit::default());
        let told =
            |count, at| -> Vec<u64> { (0..count).filter_map(|_| limit.admit(start + at, PERIOD)).collect() };
        assert_eq!(told(100, Duration::ZERO), [0; LINES as usize]);
        assert_eq!(told(3, PERIOD / 2), [0; 0]);
        assert_eq!(told(3, PERIOD), [83, 0, 0]);
        assert_eq!(told(2, 3 * PERIOD), [0, 0]);
    }
}
