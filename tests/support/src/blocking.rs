//! Helpers that block the thread, for tests that drive other processes.

use std::time::Duration;

use crate::wait::{Check, HANG_LIMIT, Polling};

/// Repeats a check until it succeeds, and returns its output. Panics after 30 seconds.
#[track_caller]
pub fn eventually<C: Check>(what: &str, check: impl FnMut() -> C) -> C::Output {
    let polling = Polling { interval: Duration::from_millis(20), limit: HANG_LIMIT };
    polling.until_blocking(what, check)
}
