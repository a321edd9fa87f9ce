//! Checks the clients' histories against the oracle's guarantees.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::cli::stress::load::{Call, History};

/// Totals over all clients.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    pub(crate) timestamps: u64,
    pub(crate) terms: usize,
    pub(crate) longest_gap: Duration,
}

/// Checks the histories of a load that ran from `start` to `end`, and summarizes them.
///
/// Each client's timestamps must increase, and no timestamp may be granted twice. A call's timestamps must
/// also exceed all those that any client received before the call began, even across a failover.
pub(crate) fn check(histories: Vec<History>, start: Instant, end: Instant) -> Result<Summary, String> {
    let failed = histories.iter().map(|history| history.failed).sum();
    for (client, history) in histories.iter().enumerate() {
        if let Some(pair) = history.calls.windows(2).find(|pair| last(&pair[0]) >= pair[1].first) {
            return Err(format!("client {client} got {} after {}", pair[1].first, last(&pair[0])));
        }
    }

    let mut calls: Vec<Call> = histories.into_iter().flat_map(|history| history.calls).collect();
    calls.sort_unstable_by_key(|call| call.first);
    if let Some(pair) = calls.windows(2).find(|pair| last(&pair[0]) >= pair[1].first) {
        return Err(format!("{} was granted twice", pair[1].first));
    }

    let mut by_end: Vec<&Call> = calls.iter().collect();
    by_end.sort_unstable_by_key(|call| call.ended);
    check_real_time_order(&by_end)?;

    Ok(Summary {
        calls: calls.len() as u64,
        failed,
        timestamps: calls.iter().map(|call| u64::from(call.count)).sum(),
        terms: calls.iter().map(|call| call.epoch).collect::<BTreeSet<_>>().len(),
        longest_gap: longest_gap(&by_end, start, end),
    })
}

/// Checks that each call got higher timestamps than every call that ended before it started.
fn check_real_time_order(by_end: &[&Call]) -> Result<(), String> {
    let mut by_start = by_end.to_vec();
    by_start.sort_unstable_by_key(|call| call.started);

    let mut finished = 0;
    let mut highest = 0;
    for call in by_start {
        while let Some(earlier) = by_end.get(finished).filter(|earlier| earlier.ended < call.started) {
            highest = highest.max(last(earlier));
            finished += 1;
        }
        if call.first <= highest && finished > 0 {
            return Err(format!(
                "timestamp {} (term {}) is not greater than {highest}, which was granted before the call \
                 started",
                call.first, call.epoch
            ));
        }
    }
    Ok(())
}

/// Returns the longest period between `start` and `end` in which no call succeeded. This includes the time
/// after the last success, so an outage that never ends also counts.
fn longest_gap(by_end: &[&Call], start: Instant, end: Instant) -> Duration {
    let successes = by_end.iter().map(|call| call.ended.clamp(start, end));
    let gap_starts = std::iter::once(start).chain(successes.clone());
    let gap_ends = successes.chain([end]);

    let gaps = gap_starts.zip(gap_ends).map(|(from, to)| to.saturating_duration_since(from));
    gaps.max().unwrap_or_default()
}

/// Returns the last timestamp that a call received.
fn last(call: &Call) -> u64 {
    call.first + u64::from(call.count) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the histories of a 40 ms load, and returns them with its start and end. Each call is given as
    /// `(start in ms, end in ms, first timestamp)`, and receives four timestamps.
    fn histories(clients: &[&[(u64, u64, u64)]]) -> (Vec<History>, Instant, Instant) {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        let call = |&(started, ended, first): &(u64, u64, u64)| Call {
            started: at(started),
            ended: at(ended),
            first,
            count: 4,
            epoch: 1,
        };
        let history = |calls: &&[_]| History { calls: calls.iter().map(call).collect(), failed: 0 };
        (clients.iter().map(history).collect(), origin, at(40))
    }

    #[test]
    fn summarizes_valid_histories() {
        let (valid, start, end) = histories(&[&[(0, 10, 100), (20, 25, 112)], &[(1, 9, 104), (10, 30, 108)]]);

        let summary = check(valid, start, end).unwrap();
        assert_eq!(summary.calls, 4);
        assert_eq!(summary.timestamps, 16);
        assert_eq!(summary.longest_gap, Duration::from_millis(15));

        let empty = check(Vec::new(), start, end).unwrap();
        assert_eq!(empty.longest_gap, end - start, "an outage that never ends counts as a gap");
    }

    #[test]
    fn detects_duplicate_and_out_of_order_timestamps() {
        for ((invalid, start, end), expected) in [
            (histories(&[&[(0, 10, 100)], &[(0, 10, 103)]]), "twice"),
            (histories(&[&[(0, 10, 100), (11, 12, 96)]]), "after"),
            (histories(&[&[(0, 10, 100)], &[(11, 12, 96)]]), "before the call started"),
        ] {
            let error = check(invalid, start, end).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
