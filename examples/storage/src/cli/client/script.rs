//! Runs commands from `-e` and stdin.

use std::future::pending;
use std::io::{self, BufRead};
use std::pin::pin;

use common::input::without_prompt;
use tokio::runtime::Runtime;

use crate::cli::client::parser::Line;
use crate::cli::client::run::Next;
use crate::cli::client::session::{Session, Source};

/// Runs the commands passed with `-e`.
pub(crate) fn run_options(runtime: &Runtime, session: &mut Session, commands: &[String]) {
    for line in commands.iter().flat_map(|commands| commands.lines()) {
        if run_line(runtime, session, line, Source::Option) == Next::Exit {
            return;
        }
    }
}

/// Runs each line of stdin as it arrives.
pub(crate) fn run_stdin(runtime: &Runtime, session: &mut Session) {
    let mut stdin = io::stdin().lock();
    let mut bytes = Vec::new();

    for number in 1.. {
        bytes.clear();
        match stdin.read_until(b'\n', &mut bytes) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) => {
                return session.fail(Source::Script(number), "", &format!("cannot read the input: {error}"));
            }
        }

        let source = Source::Script(number);
        let Ok(line) = std::str::from_utf8(&bytes) else {
            session.fail(source, &String::from_utf8_lossy(bytes.trim_ascii()), "invalid UTF-8");
            continue;
        };

        // Some editors start a file with a byte order mark. Check every line, because files may have been
        // concatenated.
        let line = line.trim_start_matches('\u{feff}');
        if run_line(runtime, session, line, source) == Next::Exit {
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
        session.fail(
            source,
            first,
            "CR line endings are not supported: convert them to LF or CRLF, for example with tr '\\r' '\\n'",
        );
        return Next::Continue;
    }
    if is_comment {
        return Next::Continue;
    }

    // Scripts do not handle Ctrl-C, which simply ends the process.
    runtime.block_on(session.line(line, source, pin!(pending())))
}
