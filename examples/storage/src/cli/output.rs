//! Writes results to stdout and everything else to stderr. Colours are used only on a terminal.
//!
//! Unlike `println!`, these functions do not panic when stdout is closed, as in `storage -e nodes | head -0`.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

pub(crate) use common::output::{done, has_failed};
use gorums::NodeId;

/// Writes a line to stdout, stripping colours if it is not a terminal or `NO_COLOR` is set. Does nothing once
/// a write has failed.
pub(crate) fn result(line: &str) {
    common::output::result_to(anstream::stdout(), line.as_bytes());
}

/// Like [`result`], but writes the bytes unmodified. Use this for keys and values.
pub(crate) fn data(line: &[u8]) {
    common::output::result_to(io::stdout(), line);
}

/// Writes a line to stderr, stripping colours if it is not a terminal or `NO_COLOR` is set.
pub(crate) fn notice(line: &str) {
    // There is nowhere else to report that this failed.
    let _ = writeln!(anstream::stderr(), "{line}");
}

/// Returns whether stdout is a terminal.
pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Returns the message that a stalled progress bar shows.
pub(crate) fn waiting_for(nodes: impl Iterator<Item = NodeId>) -> String {
    format!("waiting for a reply from nodes {:?}", nodes.map(NodeId::get).collect::<Vec<_>>())
}

/// Shows progress on stderr. On a terminal, it draws a bar that is erased on drop. Otherwise, it prints
/// lines.
pub(crate) struct ProgressBar {
    is_drawn: bool,
    last_shown: Cell<Instant>,
}

/// The escape sequence that erases the current line.
const ERASE: &str = "\r\x1b[K";

impl ProgressBar {
    pub(crate) fn new() -> Self {
        Self { is_drawn: io::stderr().is_terminal(), last_shown: Cell::new(Instant::now()) }
    }

    /// Returns the time between progress updates.
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(if self.is_drawn { 250 } else { 5_000 })
    }

    /// Returns whether it is time for the next update.
    pub(crate) fn is_due(&self) -> bool {
        self.last_shown.get().elapsed() >= self.interval()
    }

    pub(crate) fn show(&self, percent: u64, text: &str) {
        self.last_shown.set(Instant::now());
        if self.is_drawn {
            let _ = write!(io::stderr(), "{ERASE}{}", bar(percent, text, common::output::width().into()));
        } else {
            notice(text);
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.is_drawn {
            let _ = write!(io::stderr(), "{ERASE}");
        }
    }
}

/// Formats a progress line, shrinking the bar to make room for the text. The last column stays empty, because
/// a line that wraps cannot be erased.
fn bar(percent: u64, text: &str, columns: usize) -> String {
    let length = columns.saturating_sub(text.len() + 4).min(25);
    let line = format!("[{:length$}] {text}", "=".repeat(percent.min(100) as usize * length / 100));
    line.chars().take(columns - 1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_bar_shrinks_to_fit_text_and_terminal() {
        assert_eq!(bar(40, "copied", 80), "[==========               ] copied");

        let reason = waiting_for((1001..=1005).filter_map(NodeId::new));
        assert!(bar(40, &reason, 80).ends_with("for a reply from nodes [1001, 1002, 1003, 1004, 1005]"));
        assert!((1..=120).all(|columns| bar(999, &reason, columns).len() < columns));
    }
}
