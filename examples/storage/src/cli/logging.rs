//! The log of the program.
//!
//! Log lines are printed above the prompt. rustyline has a printer for that, but while one exists, the editor holds back keys
//! that arrive together until the next key comes. Pasted lines would not run.

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use common::advice::LogWriter;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, fmt, reload};

/// Logs each read and write of the demonstration service.
const ON: LevelFilter = LevelFilter::INFO;
/// Logs only warnings and errors.
const OFF: LevelFilter = LevelFilter::WARN;

/// Makes a terminal erase the row of the cursor, and those below it.
const ERASE_PROMPT: &str = "\r\x1b[J";
/// Makes a terminal remember where the cursor is.
const SAVE_CURSOR: &str = "\x1b7";
/// Makes a terminal move the cursor back there.
const RESTORE_CURSOR: &str = "\x1b8";

/// The log of this process.
#[derive(Clone, Debug)]
pub(crate) struct Logs {
    level: reload::Handle<LevelFilter, Registry>,
    target: Target,
}

impl Logs {
    /// Starts to log to stderr. The lines of a node, which runs for long, have their time.
    pub(crate) fn start(level: LevelFilter, is_node: bool) -> Self {
        let target = Target::default();
        let (filter, handle) = reload::Layer::new(level);
        let stderr = io::stderr();
        let colours =
            stderr.is_terminal() && anstream::AutoStream::choice(&stderr) != anstream::ColorChoice::Never;
        let writer = target.clone();
        let lines =
            fmt::layer().with_target(false).with_ansi(colours).with_writer(move || LogWriter(writer.clone()));
        let lines = if is_node { lines.boxed() } else { lines.without_time().boxed() };
        // This fails only if there already is a subscriber, and nothing else sets one.
        let _ = tracing_subscriber::registry().with(filter).with(lines).try_init();
        Self { level: handle, target }
    }

    /// Turns the logging of reads and writes on or off.
    pub(crate) fn set(&self, on: bool) {
        let _ = self.level.modify(|level| *level = if on { ON } else { OFF });
    }

    /// Prints above this prompt from now on. The user has typed `line`, and the cursor is at the byte `at` of it.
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
    /// The text that draws the prompt again.
    prompt: Arc<Mutex<Option<String>>>,
}

impl Target {
    fn prompt(&self) -> MutexGuard<'_, Option<String>> {
        self.prompt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Each call of `write` gets a whole line.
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
