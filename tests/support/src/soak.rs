//! Helpers for tests that run for a long time and take measurements.

use std::{env, fs};

use tokio::sync::{Mutex, MutexGuard};

use crate::units::{KIB, MIB};

static MEASURING: Mutex<()> = Mutex::const_new(());

/// Returns whether tests run at full length, which setting `GORUMS_SOAK` requests.
pub fn is_soak() -> bool {
    env::var_os("GORUMS_SOAK").is_some()
}

/// Returns `full` if tests run at [full length](is_soak), and `short` otherwise.
pub fn length<T>(short: T, full: T) -> T {
    if is_soak() { full } else { short }
}

/// Waits until no other test in this binary holds the returned guard, so that measurements do not overlap.
pub async fn alone() -> MutexGuard<'static, ()> {
    MEASURING.lock().await
}

/// Like [`alone`], for a test without a runtime.
pub fn alone_blocking() -> MutexGuard<'static, ()> {
    MEASURING.blocking_lock()
}

/// Prints a line of measurements.
#[expect(clippy::print_stdout, reason = "the measurements are the test's output")]
pub fn report(test: &str, measurements: &str) {
    println!("{test}: {measurements}");
}

/// Sorts the values, and returns the one at the given percentile.
pub fn percentile<T: Copy + PartialOrd>(values: &mut [T], percent: usize) -> T {
    values.sort_by(|a, b| a.partial_cmp(b).unwrap());

    let index = values.len() * percent / 100;
    values[index.min(values.len() - 1)]
}

/// Sorts the values, and returns their median.
pub fn median<T: Copy + PartialOrd>(values: &mut [T]) -> T {
    percentile(values, 50)
}

/// Returns this process's resident memory in bytes, or `None` on systems other than Linux.
pub fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS:")
}

/// Returns the peak resident memory since the last call in MiB, or `None` on systems other than Linux.
pub fn take_peak_mib() -> Option<u64> {
    /// The `clear_refs` command that resets the peak; see proc(5).
    const RESET_PEAK: &str = "5";

    let peak = status_bytes("VmHWM:")?;
    fs::write("/proc/self/clear_refs", RESET_PEAK).ok()?;

    Some(peak / MIB as u64)
}

/// Reads a size from `/proc/self/status`, and converts it to bytes.
fn status_bytes(field: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kibibytes: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;

    Some(kibibytes * KIB as u64)
}
