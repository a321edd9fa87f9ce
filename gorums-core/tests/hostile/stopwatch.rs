//! Limits and prints the duration of each test, so that a slow run shows which test was slow.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use test_support::SECOND;
use test_support::soak::{self, length};
use tokio::sync::MutexGuard;

/// A guard that times the running test, and keeps other tests from running at the same time.
pub(crate) struct Stopwatch {
    ended: Sender<()>,
    watchdog: Option<JoinHandle<()>>,
    _alone: MutexGuard<'static, ()>,
}

/// Waits until no other test is running, and starts the clock.
pub(crate) async fn alone() -> Stopwatch {
    let guard = soak::alone().await;

    // The limit is several times as long as all the tests take together, so that even a busy machine stays
    // within it.
    let bound = length(300, 3_600) * SECOND;
    let name = thread::current().name().unwrap_or("a test").to_owned();
    let start = Instant::now();

    let (ended, end) = channel();
    // Use a separate thread, so that a stuck runtime is detected too.
    let watchdog = thread::spawn(move || {
        let is_overdue = end.recv_timeout(bound) == Err(RecvTimeoutError::Timeout);
        let state = if is_overdue { "timed out after" } else { "took" };
        // The test harness would hide the output of `eprintln!` unless the test fails.
        let _ = writeln!(std::io::stderr(), "{name} {state} {:.1?}", start.elapsed());
        if is_overdue {
            std::process::abort();
        }
    });

    Stopwatch { ended, watchdog: Some(watchdog), _alone: guard }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        self.ended.send(()).unwrap();
        self.watchdog.take().unwrap().join().unwrap();
    }
}
