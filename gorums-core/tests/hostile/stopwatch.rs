//! Bounds the time of each scene, and prints it, so that a slow run shows which scene was slow.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use test_support::SECOND;
use test_support::soak::{self, length};
use tokio::sync::MutexGuard;

/// A scene that runs, with no other beside it.
pub(crate) struct Stopwatch {
    ended: Sender<()>,
    watchdog: Option<JoinHandle<()>>,
    _alone: MutexGuard<'static, ()>,
}

/// Waits until no other scene runs, and starts the clock.
pub(crate) async fn alone() -> Stopwatch {
    let guard = soak::alone().await;
    // Several times what all scenes need together, so that a busy machine does not reach it.
    let bound = length(300, 3_600) * SECOND;
    let (name, start) = (thread::current().name().unwrap_or("a scene").to_owned(), Instant::now());
    let (ended, end) = channel();
    // A thread of its own also notices a runtime that is stuck.
    let watchdog = thread::spawn(move || {
        let is_overdue = end.recv_timeout(bound) == Err(RecvTimeoutError::Timeout);
        let state = if is_overdue { "has exceeded its bound after" } else { "took" };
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
