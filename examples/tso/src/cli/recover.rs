//! The `recover` command, which turns a data directory into a new cluster or reports its contents.

use std::process::ExitCode;
use std::time::Duration;

use common::output;
use raft::Storage;
use tso::{Clock, Floor, Mark, MarkMachine, SystemClock, Timestamp};

use crate::cli::args::Recover;
use crate::cli::failure::Failure;

/// Runs the `recover` command. This needs a Tokio runtime, although it does not connect to any node.
pub(crate) fn run(options: &Recover) -> Result<ExitCode, Failure> {
    let data = &options.node.data;
    let floor = options.floor;
    let new_address = options.node.new_address()?;

    let failed = |error| Failure::Recover { data: data.clone(), error };
    let inspection = Storage::inspect(data, &MarkMachine).map_err(failed)?;
    let saved = Mark::saved_in(&inspection).map_err(failed)?.map_or(0, |mark| mark.physical);
    let mut report = inspection.to_string();
    // Release the inspection's file locks before opening the storage.
    drop(inspection);

    if let Some(address) = new_address {
        let storage = Storage::in_existing_directory(data).map_err(failed)?;
        report = storage.recover(address, floor.unwrap_or_default()).map_err(failed)?.next_steps(data);
    }

    output::result(&report);
    output::result(&describe_mark(saved, floor));
    if let Some(warning) = warning(saved, floor, SystemClock::default().now_ms()) {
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

fn describe_mark(saved: u64, floor: Option<Floor>) -> String {
    let effect = match floor.map(Floor::physical) {
        Some(floor) if floor > saved => format!("; --floor raises it to {floor} ms"),
        Some(floor) => format!("; --floor, at {floor} ms, does not raise it"),
        None => String::new(),
    };
    format!("the saved mark is {saved} ms{effect}")
}

/// Returns a warning if the mark is ahead of the clock. In that case, the current time is not an upper bound
/// for any later marks that this directory may have missed.
fn warning(saved: u64, floor: Option<Floor>, now_ms: u64) -> Option<String> {
    let mark = saved.max(floor.unwrap_or_default().physical());
    let ahead = Duration::from_millis(mark.checked_sub(now_ms).filter(|ahead| *ahead > 0)?);
    let advice = if mark > saved {
        "Check --floor, because the mark can never be lowered"
    } else {
        "Just after a shutdown, a difference of up to --window-ahead is normal. Otherwise, timestamps can go \
         backwards if this directory has missed later marks: before you start the node, run `tso recover` \
         with --floor set to the highest timestamp that any client has received"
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
    fn warns_only_if_mark_is_ahead_of_clock() {
        assert_eq!(warning(5_000, Floor::new(4_000), 5_000), None);
        assert!(warning(5_001, None, 5_000).unwrap().contains("1ms ahead of the clock. Just after"));
        assert!(
            warning(0, Floor::new(7_000), 5_000).unwrap().contains("2s ahead of the clock. Check --floor")
        );
    }
}
