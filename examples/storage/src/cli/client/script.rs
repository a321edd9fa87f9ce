//! Runs commands from `-e` and stdin.

use std::future::pending;
use std::pin::pin;

use common::input::script::{LineError, stdin_lines};
use common::input::without_prompt;
use tokio::runtime::Runtime;

use crate::cli::client::parser::Line;
use crate::cli::client::run::Next;
use crate::cli::client::session::{Session, Source};

/// Runs the commands passed with `-e`, until one fails.
pub(crate) fn run_options(runtime: &Runtime, session: &mut Session, commands: &[String]) {
    for line in commands.iter().flat_map(|commands| commands.lines()) {
        if run_line(runtime, session, line, Source::Option) == Next::Exit {
            return;
        }
    }
}

/// Runs each line of stdin as it arrives, until a command fails.
pub(crate) fn run_stdin(runtime: &Runtime, session: &mut Session) {
    for (number, line) in stdin_lines() {
        let source = Source::Script(number);
        let next = match line {
            Ok(line) => run_line(runtime, session, &line, source),
            Err(LineError::NotText(line)) => session.reject(source, &line, "invalid UTF-8"),
            Err(error) => session.reject(source, "", &error.to_string()),
        };
        if next == Next::Exit {
            return;
        }
    }
}

fn run_line(runtime: &Runtime, session: &mut Session, line: &str, source: Source) -> Next {
    let line = without_prompt(line);
    let text = line.trim();
    let is_comment = text.starts_with('#');

    // A file with CR line endings would be read as one long line, or one long comment.
    if text.contains('\r') && (is_comment || Line::split(text).has_bare_return) {
        let first = text.split('\r').next().unwrap_or_default();
        return session.reject(
            source,
            first,
            "CR line endings are not supported: convert them to LF or CRLF, for example with tr '\\r' '\\n'",
        );
    }
    if is_comment {
        return Next::Continue;
    }

    // Scripts do not handle Ctrl-C, which simply ends the process.
    runtime.block_on(session.line(line, source, pin!(pending())))
}
