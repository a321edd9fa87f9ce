//! Shows on a terminal that a long sweep or shrink is still at work.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// The time before the first line, and between two lines. Shorter work needs no sign of life.
const PERIOD: Duration = Duration::from_secs(3);

/// Does the work. If the standard error stream is a terminal, it prints a line with the result of `describe` now and then.
///
/// The lines go to the stream directly, because the test harness would hold back those of `eprintln!`. They do not overwrite one
/// another, because several tests may print at once.
pub(super) fn show_during<T>(
    test: Option<&str>,
    describe: impl Fn() -> String + Send,
    work: impl FnOnce() -> T,
) -> T {
    if !stderr().is_terminal() {
        return work();
    }
    let (test, started) = (test.unwrap_or("simulation"), Instant::now());
    std::thread::scope(|scope| {
        let (_working, done) = channel::<()>();
        scope.spawn(move || {
            while done.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                let line = format!("{test}: {} after {} s\n", describe(), started.elapsed().as_secs());
                // A closed stream is no reason to fail the test.
                let _ = stderr().write_all(line.as_bytes());
            }
        });
        work()
    })
}
