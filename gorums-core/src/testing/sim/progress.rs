//! Prints the progress of a long sweep or shrink to the terminal.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// The delay before the first progress line, and between lines. Shorter work prints nothing.
const PERIOD: Duration = Duration::from_secs(3);

/// Runs `work`. If stderr is a terminal, periodically prints the result of `describe` in the meantime.
///
/// The lines are written directly to stderr, because the test harness captures `eprintln!`. They do not
/// overwrite one another, because several tests may be printing concurrently.
pub(super) fn show_during<T>(
    test: Option<&str>,
    describe: impl Fn() -> String + Send,
    work: impl FnOnce() -> T,
) -> T {
    if !stderr().is_terminal() {
        return work();
    }

    let test = test.unwrap_or("simulation");
    let started = Instant::now();
    std::thread::scope(|scope| {
        // Dropping the sender stops the printing thread.
        let (_working, done) = channel::<()>();
        scope.spawn(move || {
            while done.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                let line = format!("{test}: {} after {} s\n", describe(), started.elapsed().as_secs());
                // A closed stderr should not fail the test.
                let _ = stderr().write_all(line.as_bytes());
            }
        });
        work()
    })
}
