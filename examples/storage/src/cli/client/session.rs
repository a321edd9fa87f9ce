//! Runs lines of commands from the prompt, `-e` or stdin.

use std::future::Future;
use std::pin::Pin;
use std::process::ExitCode;

use gorums::NodeId;

use crate::cli::client::commands::Command;
use crate::cli::client::parser::Line;
use crate::cli::client::render::{self, ERROR};
use crate::cli::client::run::{CallFailure, Next, Runner};
use crate::cli::output;

/// Where a command came from, for use in error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    /// The prompt, where the user can already see the command.
    Prompt,
    /// The `-e` option.
    Option,
    /// The given line of stdin.
    Script(usize),
}

/// Runs lines of commands, and tracks the exit code.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) runner: Runner,
    code: u8,
    has_changed_store: bool,
}

impl Session {
    pub(crate) fn new(runner: Runner) -> Self {
        Self { runner, code: 0, has_changed_store: false }
    }

    /// Returns the exit code for the most severe failure, or 0 if there was none. The codes are listed in
    /// `args.rs`.
    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(if self.code == 1 && self.has_changed_store { 5 } else { self.code })
    }

    /// Runs the commands on a line. A failed command does not stop the next one. When `interrupted` resolves,
    /// the rest of the line is skipped.
    pub(crate) async fn line(
        &mut self,
        line: &str,
        source: Source,
        mut interrupted: Pin<&mut impl Future<Output = ()>>,
    ) -> Next {
        let parsed = Line::split(line);
        if let Some(open) = parsed.open {
            self.fail(source, line.trim(), &open.to_string());
            return Next::Continue;
        }
        if let Some(next) = parsed.needlessly_escaped.map(char::escape_debug) {
            let location =
                if let Source::Script(number) = source { format!("line {number}: ") } else { String::new() };
            output::notice(&format!(
                "warning: {location}the backslash before `{next}` is dropped, even inside quotes: write \
                 \\\\ to keep a backslash"
            ));
        }

        for words in parsed.commands {
            let words: Vec<_> = words.into_iter().map(|word| word.text).collect();
            // The previous command may have started another node.
            let ids: Vec<_> = self.runner.configuration().node_ids().map(NodeId::get).collect();
            let command = match Command::parse(&words, &ids) {
                Ok(Some(command)) => command,
                Ok(None) => continue,
                Err(error) => {
                    self.fail(source, &words.join(" "), &error);
                    continue;
                }
            };

            let changes_store = matches!(&command, Command::Store(command) if command.changes_store());
            let result = tokio::select! {
                // Start listening for Ctrl-C before the command runs, or an early signal would be lost.
                biased;
                () = &mut interrupted => Err(CallFailure::Interrupted),
                result = self.runner.run(command) => result,
            };

            match result {
                Ok(Next::Continue) if changes_store => self.note_change(source),
                Ok(Next::Continue) => {}
                Ok(next) => return next,
                Err(failure) => {
                    report(source, &words.join(" "), &render::failure(&failure, &self.runner.view()));
                    self.set_code(failure.exit_code());
                    if matches!(failure, CallFailure::Interrupted) {
                        return Next::Interrupted;
                    }
                }
            }

            if output::has_failed() {
                self.set_code(1);
                return Next::Exit;
            }
        }
        Next::Continue
    }

    /// Reports an error in a command.
    pub(crate) fn fail(&mut self, source: Source, command: &str, reason: &str) {
        self.set_code(1);
        report(source, command, reason);
    }

    fn note_change(&mut self, source: Source) {
        let is_first = !std::mem::replace(&mut self.has_changed_store, true);
        if is_first && self.runner.is_temporary() && !matches!(source, Source::Prompt) {
            output::notice(
                "note: this store is temporary, and is deleted on exit: to keep the data, set --nodes, \
                 STORAGE_NODES or --data",
            );
        }
    }

    fn set_code(&mut self, code: u8) {
        // In increasing severity: success, missing value, failure, and a change that may still take effect.
        let severity = |code: &u8| [0, 4, 1, 3].iter().position(|known| known == code);
        self.code = std::cmp::max_by_key(self.code, code, severity);
    }
}

fn report(source: Source, command: &str, reason: &str) {
    let command = command.escape_debug();
    let location = match source {
        Source::Prompt => String::new(),
        Source::Option => format!("`{command}`: "),
        Source::Script(number) => format!("line {number}: `{command}`: "),
    };
    output::notice(&format!("{ERROR}error:{ERROR:#} {location}{reason}"));
}
