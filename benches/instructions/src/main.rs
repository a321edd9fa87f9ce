//! Counts the instructions of the hot paths with Valgrind, and compares them with a checked-in baseline.
//!
//! `cargo run --release -p instructions` fails if a count has risen by more than 10%. It also fails if a
//! count has fallen by more than 10%, so that the gain gets recorded in the baseline.
//! `BLESS=1 cargo run --release -p instructions` rewrites the baseline. Unlike timings, instruction counts do
//! not depend on the machine's load.
#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

mod baseline;
#[path = "../../common/mod.rs"]
mod common;
mod count;
mod operations;

use std::process::ExitCode;

use baseline::{Baseline, Verdict};
use operations::{OPERATIONS, Operation};

/// The exit code when the baseline was recorded with different tools.
const NOT_COMPARED: u8 = 77;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [count::COMMAND, operation, times] = arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        operations::run(operation, times.parse().expect("the argument should be a number"));
        return ExitCode::SUCCESS;
    }

    if arguments == ["--version"] {
        println!("instructions {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }

    match compare() {
        Ok(code) => code,
        Err(reason) => {
            eprintln!("error: {reason}");
            ExitCode::FAILURE
        }
    }
}

/// Counts every operation and compares the results with the baseline, or rewrites the baseline if `BLESS` is
/// set.
fn compare() -> Result<ExitCode, String> {
    let tools = count::tools()?;
    let mut counted = Vec::new();
    for operation in OPERATIONS {
        counted.push((operation.name.to_owned(), instructions(operation)?));
    }
    let new = Baseline { tools, counted };

    if std::env::var_os("BLESS").is_some() {
        new.write()?;
        print!("{new}");
        return Ok(ExitCode::SUCCESS);
    }

    let old = Baseline::read()?;
    if old.tools != new.tools {
        print!("{new}");
        println!(
            "\nNOT COMPARED: the baseline was recorded with different tools, so its counts do not apply."
        );
        println!("  baseline: {}\n  here:     {}", old.tools.join(", "), new.tools.join(", "));
        println!(
            "To regenerate it, check out the code before your change and run: \
             BLESS=1 cargo run --release -p instructions"
        );
        return Ok(ExitCode::from(NOT_COMPARED));
    }

    let verdicts = new.against(&old);
    for verdict in &verdicts {
        println!("{verdict}");
    }
    if verdicts.iter().all(Verdict::is_good) {
        return Ok(ExitCode::SUCCESS);
    }

    println!("\nIf this change is intended, run: BLESS=1 cargo run --release -p instructions");
    Ok(ExitCode::FAILURE)
}

/// Returns the number of instructions per iteration of `operation`.
///
/// One process runs the operation `times` times, and another runs it three times as often. Taking the
/// difference cancels out the cost of startup and shutdown.
fn instructions(operation: &Operation) -> Result<u64, String> {
    let Operation { name, times, .. } = *operation;
    let (short_run, _) = count::run(name, times)?;
    let (long_run, _) = count::run(name, 3 * times)?;
    Ok(long_run.saturating_sub(short_run).div_ceil(2 * times))
}
