//! The `recover` command, which turns a data directory into a new cluster or reports its contents.

use std::process::ExitCode;
use std::time::Duration;

use common::output;
use raft::Storage;
use tso::{Clock, Floor, Mark, MarkMachine, RESERVE, SystemClock, Timestamp};

use crate::cli::args::Recover;
use crate::cli::failure::Failure;

/// How far a floor may be behind the saved mark, in milliseconds. A year is longer than any reserve, and
/// a time in seconds or microseconds is behind by decades.
const MAX_FLOOR_AGE: u64 = 365 * 24 * 60 * 60 * 1000;

/// The note for a recovery without `--floor`, whose directory may have missed the last marks.
const MISSED_MARKS_NOTE: &str = "note: if the old cluster had clocks that were ahead of this one, timestamps can \
    go backwards. In that case, run `tso recover` again with --floor before you start the node";

/// Runs the `recover` command. This needs a Tokio runtime.
pub(crate) fn run(options: &Recover) -> Result<ExitCode, Failure> {
    let data = &options.node.data;
    let floor = options.floor;
    let new_address = options.node.new_address()?;

    let failed = |error| options.node.failed(error);
    let inspection = Storage::inspect(data, &MarkMachine).map_err(failed)?;
    if new_address.is_some() {
        inspection.check_recovery(options.node.old_cluster).map_err(failed)?;
        if !options.node.ignore_running_nodes {
            inspection.check_members_have_stopped().map_err(failed)?;
        }
    }
    let saved = Mark::saved_in(&inspection).map_err(failed)?.map_or(0, |mark| mark.physical);
    let report = inspection.to_string();
    // Release the inspection's file locks before opening the storage.
    drop(inspection);

    let now_ms = SystemClock::default().now_ms();
    if let Some(floor) = floor {
        check_floor_is_recent(floor, if saved > 0 { saved } else { now_ms })?;
    }
    let floor_needed = if floor.is_none() { why_floor_is_needed(saved, now_ms) } else { None };
    let mark = describe_mark(saved, floor);

    match (new_address, floor_needed) {
        (Some(_), Some(reason)) => return Err(Failure::NoFloor { data: data.clone(), reason }),
        (Some(address), None) => {
            let storage = Storage::in_existing_directory(data).map_err(failed)?;
            let recovered = storage.recover(address, floor.unwrap_or_default()).map_err(failed)?;
            output::done(&format!("{}\n{mark}", recovered.next_steps(data)));
            if floor.is_none() {
                output::notice(MISSED_MARKS_NOTE);
            }
        }
        (None, floor_needed) => {
            output::result(&format!("{report}\n{mark}"));
            if let Some(reason) = floor_needed {
                output::notice(&format!("note: recovering this directory requires --floor: {reason}"));
            }
        }
    }

    if let Some(warning) = floor.and_then(|floor| floor_warning(saved, floor, now_ms)) {
        output::notice(&warning);
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses either a full timestamp or its physical part in milliseconds, both of which `get` prints. The two
/// cannot be confused, because any valid number of milliseconds would, as a full timestamp, denote one of the
/// first days of 1970.
pub(crate) fn floor(text: &str) -> Result<Floor, String> {
    let number: u64 =
        text.parse().map_err(|_| "expected a timestamp or its millisecond part, as printed by `tso get`")?;

    let is_timestamp = number > Timestamp::from_raw(u64::MAX).physical();
    let physical = if is_timestamp { Timestamp::from_raw(number).physical() } else { number };
    Floor::new(physical)
        .ok_or_else(|| "the value is too close to the maximum timestamp: check it for typos".to_owned())
}

/// Rejects a floor that is too far behind `mark` to be one of the cluster's last timestamps. A floor that is
/// only slightly behind is plausible, because the mark includes the reserve.
fn check_floor_is_recent(floor: Floor, mark: u64) -> Result<(), Failure> {
    let floor = floor.physical();
    if mark.saturating_sub(floor) <= MAX_FLOOR_AGE {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "--floor means {floor} ms since 1970, which is more than a year before {mark} ms, so it cannot be \
         one of the cluster's last timestamps. Check its unit: pass a timestamp or its milliseconds, as \
         printed by `tso get`, and not seconds or microseconds"
    )))
}

fn describe_mark(saved: u64, floor: Option<Floor>) -> String {
    let effect = match floor.map(Floor::physical) {
        Some(floor) if floor > saved => format!("; --floor raises it to {floor} ms"),
        Some(floor) => format!("; --floor, at {floor} ms, does not raise it"),
        None => String::new(),
    };
    format!("the saved mark is {saved} ms{effect}")
}

/// Returns the reason and the fix if the mark is further ahead of the clock than a leader normally reserves.
/// In that case, the clock gives no upper bound for any later marks that this directory may have missed.
fn why_floor_is_needed(saved: u64, now_ms: u64) -> Option<String> {
    let ahead = Duration::from_millis(saved.saturating_sub(now_ms));

    (ahead > RESERVE).then(|| {
        format!(
            "its mark, {saved} ms, is {ahead:?} ahead of the clock, which exceeds the normal reserve of \
             {RESERVE:?}, so timestamps could go backwards if it has missed later marks. Pass --floor with \
             the highest timestamp that any client has received, or a later one"
        )
    })
}

/// Returns a warning if the recovered mark is ahead of the clock.
fn floor_warning(saved: u64, floor: Floor, now_ms: u64) -> Option<String> {
    let mark = saved.max(floor.physical());
    let ahead = Duration::from_millis(mark.checked_sub(now_ms).filter(|ahead| *ahead > 0)?);
    let advice = if floor.physical() > saved {
        "Check --floor, because the mark can never be lowered"
    } else {
        "--floor does not raise it, so timestamps can go backwards if a client has received one above the \
         saved mark. In that case, run `tso recover` with that timestamp as --floor before you start the node"
    };

    Some(format!(
        "warning: the mark is {ahead:?} ahead of the clock. {advice}. As long as the difference exceeds \
         --max-ahead, the node grants no timestamps until a second node becomes a voter"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_floor_as_timestamp_or_milliseconds() {
        let physical = 1_800_000_000_000_u64;
        for number in [physical, physical << 18, (physical << 18) + 77] {
            assert_eq!(floor(&number.to_string()).unwrap().physical(), physical);
        }

        for text in ["", "-1", "soon", "18446744073709551615", "70368744177663"] {
            floor(text).expect_err(text);
        }
    }

    #[test]
    fn floor_is_needed_only_beyond_the_normal_reserve() {
        for saved in [0, 5_000, 8_000] {
            assert_eq!(why_floor_is_needed(saved, 5_000), None, "{saved}");
        }

        assert!(why_floor_is_needed(8_001, 5_000).unwrap().contains("3.001s ahead of the clock"));
    }

    #[test]
    fn warns_only_if_recovered_mark_is_ahead_of_clock() {
        let warning = |saved, floor| floor_warning(saved, Floor::new(floor).unwrap(), 5_000);

        assert_eq!(warning(5_000, 4_000), None);
        assert!(warning(0, 7_000).unwrap().contains("2s ahead of the clock. Check --floor"));
        assert!(warning(7_000, 6_000).unwrap().contains("2s ahead of the clock. --floor does not raise it"));
    }
}
