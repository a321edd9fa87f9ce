//! Checks the clients' histories against the oracle's guarantees.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::cli::stress::load::{History, Seen};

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
pub(crate) fn check(histories: Vec<History>, begun: Instant, ended_at: Instant) -> Result<Summary, String> {
    let failed = histories.iter().map(|history| history.failed).sum();
    for (client, history) in histories.iter().enumerate() {
        if let Some(pair) = history.seen.windows(2).find(|pair| last(&pair[0]) >= pair[1].first) {
            return Err(format!("client {client} got {} after {}", pair[1].first, last(&pair[0])));
        }
    }
    let mut all: Vec<Seen> = histories.into_iter().flat_map(|history| history.seen).collect();

    all.sort_unstable_by_key(|seen| seen.first);
    if let Some(pair) = all.windows(2).find(|pair| last(&pair[0]) >= pair[1].first) {
        return Err(format!("{} was granted twice", pair[1].first));
    }

    let mut by_end: Vec<&Seen> = all.iter().collect();
    by_end.sort_unstable_by_key(|seen| seen.ended);
    let mut by_begin = by_end.clone();
    by_begin.sort_unstable_by_key(|seen| seen.begun);
    let (mut ended, mut highest) = (0, 0);
    for seen in by_begin {
        while let Some(before) = by_end.get(ended).filter(|before| before.ended < seen.begun) {
            highest = highest.max(last(before));
            ended += 1;
        }
        if seen.first <= highest && ended > 0 {
            return Err(format!(
                "{} of term {} was granted although {highest} was there before it was asked for",
                seen.first, seen.epoch
            ));
        }
    }
    let answers = by_end.iter().map(|seen| seen.ended.clamp(begun, ended_at));
    let ends = std::iter::once(begun).chain(answers.clone());
    let gaps = ends.zip(answers.chain([ended_at])).map(|(from, to)| to.saturating_duration_since(from));
    Ok(Summary {
        calls: all.len() as u64,
        failed,
        timestamps: all.iter().map(|seen| u64::from(seen.count)).sum(),
        terms: all.iter().map(|seen| seen.epoch).collect::<BTreeSet<_>>().len(),
        longest_gap: gaps.max().unwrap_or_default(),
    })
}

/// Returns the longest period between `start` and `end` in which no call succeeded. This includes the time
/// after the last success, so an outage that never ends also counts.
fn last(seen: &Seen) -> u64 {
    seen.first + u64::from(seen.count) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the histories of a 40 ms load, and returns them with its start and end. Each call is given as
    /// `(start in ms, end in ms, first timestamp)`, and receives four timestamps.
    fn histories(clients: &[&[(u64, u64, u64)]]) -> (Vec<History>, Instant, Instant) {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let seen = |&(begun, ended, first): &(u64, u64, u64)| Seen {
            begun: at(begun),
            ended: at(ended),
            first,
            count: 4,
            epoch: 1,
        };
        let history = |calls: &&[_]| History { seen: calls.iter().map(seen).collect(), failed: 0 };
        (clients.iter().map(history).collect(), start, at(40))
    }

    #[test]
    fn what_is_right_is_taken() {
        let (seen, begun, ended) =
            histories(&[&[(0, 10, 100), (20, 25, 112)], &[(1, 9, 104), (10, 30, 108)]]);
        let seen = check(seen, begun, ended).unwrap();
        assert_eq!((seen.calls, seen.timestamps, seen.longest_gap), (4, 16, Duration::from_millis(15)));
        let nothing = check(Vec::new(), begun, ended).unwrap();
        assert_eq!(nothing.longest_gap, ended - begun, "service that never comes back");
    }

    #[test]
    fn what_is_wrong_is_found() {
        for ((wrong, begun, ended), what) in [
            (histories(&[&[(0, 10, 100)], &[(0, 10, 103)]]), "twice"),
            (histories(&[&[(0, 10, 100), (11, 12, 96)]]), "after"),
            (histories(&[&[(0, 10, 100)], &[(11, 12, 96)]]), "was there before"),
        ] {
            let found = check(wrong, begun, ended).unwrap_err();
            assert!(found.contains(what), "{found}");
        }
    }
}
