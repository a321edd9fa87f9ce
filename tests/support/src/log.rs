//! Captures log output.

use std::io::{self, Write};
use std::mem;
use std::sync::{Arc, LazyLock, Mutex};

use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level};

/// The captured log output of one thread.
#[derive(Clone, Debug, Default)]
pub struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    /// Captures this thread's events at `level` or above, until the guard is dropped.
    pub fn capture(level: Level) -> (Self, DefaultGuard) {
        allow_scoped_subscribers();

        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(level)
            .with_writer(move || writer.clone())
            .finish();

        (log, tracing::subscriber::set_default(subscriber))
    }

    /// Clears the log, and returns the lines that contained `text`.
    pub fn take_lines(&self, text: &str) -> Vec<String> {
        let bytes = mem::take(&mut *self.0.lock().unwrap());
        let output = String::from_utf8(bytes).unwrap();

        output.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }
}

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Keeps concurrent tests from disabling events and spans for a thread-local subscriber. Call this before
/// installing one; [`Log::capture`] already does.
///
/// While only one subscriber exists, `tracing` asks the first thread that reaches a callsite whether it is
/// enabled, and caches the answer for all threads. That thread may belong to a test without a subscriber.
/// Once there is a second subscriber, `tracing` asks all of them.
pub fn allow_scoped_subscribers() {
    static SECOND_SUBSCRIBER: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    LazyLock::force(&SECOND_SUBSCRIBER);
}
