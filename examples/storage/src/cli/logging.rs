//! Logging setup.
//!
//! Log lines are printed above the prompt. rustyline offers an external printer for this, but while one
//! exists, the editor holds back keystrokes that arrive together until the next key is pressed, so pasted
//! lines would not run.

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, fmt, reload};

/// The level that logs each read and write in the demo service.
const ON: LevelFilter = LevelFilter::INFO;
/// The level that logs only warnings and errors.
const OFF: LevelFilter = LevelFilter::WARN;

/// The escape sequence that erases the cursor's line and everything below it.
const ERASE_PROMPT: &str = "\r\x1b[J";
/// The escape sequence that saves the cursor position.
const SAVE_CURSOR: &str = "\x1b7";
/// The escape sequence that restores the saved cursor position.
const RESTORE_CURSOR: &str = "\x1b8";

/// A handle that controls this process's logging.
#[derive(Clone, Debug)]
pub(crate) struct Logs {
    level: reload::Handle<LevelFilter, Registry>,
    target: Target,
}

impl Logs {
    /// Starts logging to stderr. Nodes are long-running, so their log lines include timestamps.
    pub(crate) fn start(level: LevelFilter, is_node: bool) -> Self {
        let target = Target::default();
        let (filter, handle) = reload::Layer::new(level);

        let stderr = io::stderr();
        let colours =
            stderr.is_terminal() && anstream::AutoStream::choice(&stderr) != anstream::ColorChoice::Never;
        let writer = target.clone();
        let lines = fmt::layer().with_target(false).with_ansi(colours).with_writer(move || writer.clone());
        let lines = if is_node { lines.boxed() } else { lines.without_time().boxed() };

        // This fails only if a subscriber is already installed, and nothing else installs one.
        let _ = tracing_subscriber::registry().with(filter).with(lines).try_init();
        Self { level: handle, target }
    }

    /// Turns the logging of reads and writes on or off.
    pub(crate) fn set(&self, on: bool) {
        let _ = self.level.modify(|level| *level = if on { ON } else { OFF });
    }

    /// Prints subsequent log lines above this prompt. `line` is what the user has typed, and `at` is the
    /// cursor's byte offset in it.
    pub(crate) fn keep_prompt(&self, prompt: &str, line: &str, at: usize) {
        if io::stderr().is_terminal()
            && io::stdout().is_terminal()
            && let Some((left, right)) = line.split_at_checked(at)
        {
            *self.target.prompt() = Some(format!("{prompt}{left}{SAVE_CURSOR}{right}{RESTORE_CURSOR}"));
        }
    }

    /// Stops printing above the prompt.
    pub(crate) fn forget_prompt(&self) {
        *self.target.prompt() = None;
    }
}

/// Writes log lines to stderr, above the prompt if there is one.
#[derive(Clone, Debug, Default)]
struct Target {
    /// The text that redraws the prompt.
    prompt: Arc<Mutex<Option<String>>>,
}

impl Target {
    fn prompt(&self) -> MutexGuard<'_, Option<String>> {
        self.prompt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each `write` call receives one complete line.
impl Write for Target {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(prompt) = self.prompt().clone() else { return io::stderr().write(line) };
        io::stderr().write_all(&[ERASE_PROMPT.as_bytes(), line, prompt.as_bytes()].concat())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
