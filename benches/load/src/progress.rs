//! Progress reporting. The bar is shown only on a terminal.

use std::io::{self, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::setup::Setup;

/// A progress bar that counts completed and remaining measurements.
pub(crate) struct Progress {
    bar: ProgressBar,
}

const STYLE: &str = "{bar:24} {pos}/{len} {elapsed} (about {eta} left)  {wide_msg}";
/// The bar is redrawn rarely, so that drawing does not disturb the measurements.
const REDRAW: Duration = Duration::from_millis(500);

impl Progress {
    pub(crate) fn new(is_quiet: bool) -> Self {
        let target = if is_quiet { ProgressDrawTarget::hidden() } else { ProgressDrawTarget::stderr() };
        let bar = ProgressBar::with_draw_target(Some(0), target);
        if let Ok(style) = ProgressStyle::with_template(STYLE) {
            bar.set_style(style);
        }
        Self { bar }
    }

    /// Adds `measurements` to the total, and starts drawing the bar.
    pub(crate) fn start(&self, measurements: usize) {
        self.bar.inc_length(measurements as u64);
        if !self.bar.is_hidden() {
            self.bar.enable_steady_tick(REDRAW);
        }
    }

    /// Shows which setup is currently being measured.
    pub(crate) fn set_current(&self, setup: &Setup) {
        self.bar.set_message(setup.to_string());
    }

    pub(crate) fn step(&self) {
        self.bar.inc(1);
    }

    /// Prints a line to stderr without letting the bar overwrite it.
    pub(crate) fn note(&self, line: &str) {
        self.bar.suspend(|| notice(line));
    }

    /// Stops and clears the bar.
    pub(crate) fn finish(&self) {
        self.bar.disable_steady_tick();
        self.bar.finish_and_clear();
    }
}

/// Writes a line to stderr.
pub(crate) fn notice(line: &str) {
    // If stderr fails, there is nowhere left to report the error.
    let _ = writeln!(io::stderr().lock(), "{line}");
}
