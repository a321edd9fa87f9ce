//! The log of the program.
//!
//! After `log on`, log lines are printed above the prompt. A separate thread does this, because printing there can block
//! on the terminal, and logging must not block.

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use common::advice::LogWriter;
use rustyline::ExternalPrinter;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, fmt, reload};

/// Logs each read and write of the demonstration service.
const ON: LevelFilter = LevelFilter::INFO;
/// Logs only warnings and errors.
const OFF: LevelFilter = LevelFilter::WARN;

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

    /// Whether reads and writes are logged.
    pub(crate) fn is_on(&self) -> bool {
        self.level.clone_current().is_some_and(|level| level >= ON)
    }

    /// Stops printing above the prompt.
    pub(crate) fn print_to_stderr(&self) {
        *self.target.prompt.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Prints above a prompt from now on.
    pub(crate) fn print_above_prompt(&self, mut printer: impl ExternalPrinter + Send + 'static) {
        let (lines, to_print) = mpsc::channel::<String>();
        let printing = thread::Builder::new().name("log".to_owned()).spawn(move || {
            for line in to_print {
                if printer.print(line).is_err() {
                    break;
                }
            }
        });
        if printing.is_ok() {
            *self.target.prompt.lock().unwrap_or_else(PoisonError::into_inner) = Some(lines);
        }
    }
}

/// Where log lines go: above the prompt if there is one, else to stderr.
#[derive(Clone, Debug, Default)]
struct Target {
    prompt: Arc<Mutex<Option<Sender<String>>>>,
}

/// Each call of `write` gets a whole line.
impl Write for Target {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let prompt = self.prompt.lock().unwrap_or_else(PoisonError::into_inner);
        match &*prompt {
            Some(lines) if lines.send(String::from_utf8_lossy(line).into_owned()).is_ok() => Ok(line.len()),
            _ => io::stderr().write(line),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
