//! The rules for scripts, which are commands from `-e`, a pipe or a file.
//!
//! A script stops at its first failure, because later commands may depend on it: `delete old` must not run
//! after `put new` has failed. At an interactive prompt, the user sees the error and decides.

use std::io::{self, BufRead, IsTerminal};

use crate::output::{self, Exit};

/// Returns whether the commands come from a script, given the values of `-e`.
pub fn is_script(execute: &[String]) -> bool {
    !execute.is_empty() || !io::stdin().is_terminal()
}

/// Tracks a script's commands, and decides whether it continues and how it exits.
#[derive(Debug, Default)]
pub struct Script {
    has_changed_store: bool,
    failure: Option<Exit>,
}

impl Script {
    /// Records a command that succeeded. The script still stops if its result could not be written.
    pub fn succeed(&mut self, changes_store: bool) {
        self.has_changed_store |= changes_store;
        if output::has_failed() {
            self.fail(Exit::Failure);
        }
    }

    /// Records a command that failed with `exit`, which stops the script.
    pub fn fail(&mut self, exit: Exit) {
        self.failure.get_or_insert(match exit {
            // A mistake in a script is not a usage error, which would imply that no command has run.
            Exit::Failure | Exit::Usage if self.has_changed_store => Exit::PartlyApplied,
            Exit::Usage => Exit::Failure,
            exit => exit,
        });
    }

    /// Returns whether a failure has stopped the script.
    pub fn has_stopped(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns the script's exit code.
    pub fn exit(&self) -> Exit {
        self.failure.unwrap_or(Exit::Success)
    }
}

/// Why a line of a script cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    /// Reading from stdin failed.
    #[error("cannot read the input: {0}")]
    Io(io::Error),
    /// The line, shown here with replacement characters, is not valid UTF-8.
    #[error("`{}`: invalid UTF-8", .0.escape_debug())]
    NotText(String),
}

/// Returns the lines of stdin as they arrive, each with its number and without its line ending.
pub fn stdin_lines() -> impl Iterator<Item = (usize, Result<String, LineError>)> {
    // Lock stdin for one line at a time, because a command such as `put-file key -` reads it too.
    (1..).map_while(|number| Some((number, read_line(&mut io::stdin().lock()).transpose()?)))
}

fn read_line(input: &mut impl BufRead) -> Result<Option<String>, LineError> {
    let mut bytes = Vec::new();
    if input.read_until(b'\n', &mut bytes).map_err(LineError::Io)? == 0 {
        return Ok(None);
    }

    let Ok(line) = str::from_utf8(&bytes) else {
        return Err(LineError::NotText(String::from_utf8_lossy(bytes.trim_ascii()).into_owned()));
    };

    // Some editors start a file with a byte order mark. Check every line, because files may have been
    // concatenated.
    let line = line.trim_start_matches('\u{feff}');
    Ok(Some(line.lines().next().unwrap_or_default().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_says_whether_earlier_commands_changed_the_store() {
        for (has_changed_store, failure, expected) in [
            (false, Exit::Failure, Exit::Failure),
            (false, Exit::Usage, Exit::Failure),
            (true, Exit::Failure, Exit::PartlyApplied),
            (true, Exit::Usage, Exit::PartlyApplied),
            (true, Exit::Unknown, Exit::Unknown),
            (true, Exit::NoMatch, Exit::NoMatch),
        ] {
            let mut script = Script::default();
            script.succeed(has_changed_store);
            assert!(!script.has_stopped());

            script.fail(failure);

            assert!(script.has_stopped());
            assert_eq!(script.exit(), expected, "{failure:?}");
        }
    }

    #[test]
    fn lines_lose_their_endings_and_byte_order_marks() {
        let mut input = "\u{feff}a\r\n\nb\rc\\\nd".as_bytes();

        let lines: Vec<_> = std::iter::from_fn(|| read_line(&mut input).unwrap()).collect();

        assert_eq!(lines, ["a", "", "b\rc\\", "d"]);
    }
}
