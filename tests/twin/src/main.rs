//! Measures the cost of permanent faults for each kind of call. `.ci/twin` builds this program against two
//! versions of gorums, so it may use only the public API of the last release.
//!
//! ```text
//! twin measure [FILTER]              prints the costs of each scenario whose name contains FILTER
//! twin compare OLD NEW ACCEPTED      fails if the costs in the file NEW are worse than those in OLD
//! ```
#![allow(clippy::print_stdout, reason = "the costs are the program's output")]

mod calls;
mod compare;
mod costs;
mod nodes;
mod scenario;

use std::error::Error;
use std::fs::read_to_string;
use std::num::NonZero;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;

use crate::scenario::Scenario;

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["measure"] => measure(""),
        ["measure", filter] => measure(filter),
        ["compare", old, new, accepted] => {
            let read = |path| read_to_string(path).map_err(|error| format!("{path}: {error}"));
            let findings = compare::findings(&read(old)?, &read(new)?, &read(accepted)?)?;
            for finding in &findings {
                println!("{finding}");
            }
            println!("{} findings", findings.len());
            return Ok(ExitCode::from(u8::from(!findings.is_empty())));
        }
        _ => return Err("usage: twin measure [FILTER], or twin compare OLD NEW ACCEPTED".into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the scenarios on all cores, and prints one line per scenario.
fn measure(filter: &str) {
    let scenarios = Mutex::new(Scenario::all().filter(|scenario| scenario.to_string().contains(filter)));
    let next = || scenarios.lock().expect("no thread panics while it takes a scenario").next();
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                while let Some(scenario) = next() {
                    println!("{scenario}\t{}", scenario.run());
                }
            });
        }
    });
}
