//! Helpers that run `gorums-bench`.

use std::process::{Command, Output};

use serde_json::Value;

/// The default measurement duration: too short for meaningful figures, but long enough to produce some.
const SHORT: &str = "60ms";
/// The durations to retry with when the machine is too busy for `SHORT`.
const LONGER: [&str; 2] = ["1s", "10s"];

pub(crate) fn command() -> Command {
    Command::new(env!("CARGO_BIN_EXE_gorums-bench"))
}

pub(crate) fn output(args: &[&str]) -> Output {
    command().args(args).output().expect("the program starts")
}

/// Runs a short measurement and returns its standard output.
pub(crate) fn measure(args: &[&str]) -> String {
    measure_for(SHORT, args)
}

fn measure_for(duration: &str, args: &[&str]) -> String {
    let timing = ["--duration", duration, "--warm-up", "20ms", "--rounds", "1"];
    let output = output(&[args, &timing].concat());

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {errors}");
    assert_eq!(errors, "", "{args:?}");
    String::from_utf8(output.stdout).expect("the output is UTF-8")
}

/// Runs a short measurement and returns the rows of its JSON output.
///
/// The program extends a measurement until at least one call has completed, but it does not wait for one-way
/// messages to arrive. If none arrived, this function retries with a longer duration.
pub(crate) fn rows(args: &[&str]) -> Vec<Value> {
    let mut rows = rows_for(SHORT, args);
    for duration in LONGER {
        if rows.iter().any(is_one_way_without_arrivals) {
            rows = rows_for(duration, args);
        }
    }
    rows
}

fn is_one_way_without_arrivals(row: &Value) -> bool {
    let call = row["setup"]["call"].as_str().expect("a call type");
    (call.starts_with("unicast") || call.starts_with("multicast")) && row["sample"]["calls"] == 0
}

fn rows_for(duration: &str, args: &[&str]) -> Vec<Value> {
    let text = measure_for(duration, &[args, &["--json"]].concat());
    let document: Value = serde_json::from_str(&text).expect("JSON");

    assert!(document["machine"]["cores"].as_u64().is_some_and(|cores| cores > 0));
    document["rows"].as_array().expect("rows").clone()
}

/// Runs the program, checks that it fails, and returns its standard error.
pub(crate) fn expect_failure(args: &[&str]) -> String {
    let output = output(args);
    assert!(!output.status.success(), "{args:?}");
    assert!(output.stdout.is_empty(), "{args:?}");
    String::from_utf8(output.stderr).expect("the output is UTF-8")
}
