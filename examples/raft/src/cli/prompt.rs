//! The interactive prompt of the `local` command.

use std::pin::{Pin, pin};

use clap::{Parser, Subcommand};
use common::input::{pasted_lines, without_prompt};
use common::output::notice;
use common::terminate;
use raft::Client;
use rustyline::error::ReadlineError;
use rustyline::{Config, DefaultEditor};
use tokio::runtime::Runtime;

use crate::cli::args::ClientCommand;
use crate::cli::failure::Failure;
use crate::cli::local::Local;
use crate::cli::{commands, words};

/// A line entered at the prompt.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_version_flag = true, name = "")]
struct Line {
    #[command(subcommand)]
    command: LineCommand,
}

#[derive(Debug, Subcommand)]
enum LineCommand {
    #[command(flatten)]
    Client(ClientCommand),
    /// Kill a node, as `kill -9` does.
    Kill { node: u32 },
    /// Start a node that was killed.
    Start { node: u32 },
    /// Stop the nodes and exit.
    #[command(alias = "quit")]
    Exit,
}

/// The outcome of running a line, which determines what the prompt does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Done,
    Failed,
    Interrupted,
    Exit,
}

/// Reads and runs commands until the user exits.
pub(crate) fn run(runtime: &Runtime, client: &Client, local: &mut Local) -> Result<(), Failure> {
    let mut editor = DefaultEditor::new()?;
    loop {
        let text = match editor.readline("> ") {
            Ok(text) => text,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(ReadlineError::Interrupted) => {
                notice("(to quit, type `exit` or press Ctrl-D)");
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        let mut interrupted = pin!(terminate::interrupted());
        for text in pasted_lines(&text, words::is_complete) {
            // Ignore the result, because only a database-backed history can fail here.
            let _ = editor.add_history_entry(text);
            match line(runtime, client, local, text, interrupted.as_mut()) {
                Next::Done | Next::Failed => {}
                Next::Interrupted => {
                    // Discard the lines that were pasted or typed ahead, as a shell does. The editor has
                    // already buffered some of them, so create a new editor with the same history.
                    let history = std::mem::take(editor.history_mut());
                    editor = DefaultEditor::with_history(Config::default(), history)?;
                    break;
                }
                Next::Exit => return Ok(()),
            }
        }
    }
}

/// Runs one line, unless `interrupted` resolves first.
pub(crate) fn line(
    runtime: &Runtime,
    client: &Client,
    local: &mut Local,
    text: &str,
    interrupted: Pin<&mut impl Future<Output = ()>>,
) -> Next {
    let words = match words::split(without_prompt(text)) {
        Ok(words) => words,
        Err(reason) => {
            notice(&format!("error: {reason}"));
            return Next::Failed;
        }
    };
    if words.is_empty() {
        return Next::Done;
    }

    let command = match Line::try_parse_from(words) {
        Ok(line) => line.command,
        Err(error) => {
            // There is nowhere to report a failure to print.
            let _ = error.print();
            return if error.use_stderr() { Next::Failed } else { Next::Done };
        }
    };

    let run = async {
        match command {
            LineCommand::Client(command) => commands::run(client, &local.connection(), command).await?,
            LineCommand::Kill { node } => local.kill(node).await?,
            LineCommand::Start { node } => local.start(node).await?,
            LineCommand::Exit => return Ok(Next::Exit),
        }
        Ok::<_, Failure>(Next::Done)
    };

    let outcome = runtime.block_on(async {
        tokio::select! {
            // Poll `interrupted` first, so that it is listening for Ctrl-C before the command starts. A
            // signal that arrives before the first poll is lost.
            biased;
            () = interrupted => Ok(Next::Interrupted),
            outcome = run => outcome,
        }
    });

    outcome.unwrap_or_else(|failure| {
        notice(&format!("error: {failure:#}"));
        Next::Failed
    })
}
