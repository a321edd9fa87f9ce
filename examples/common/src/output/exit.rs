//! The exit codes of all programs.

use std::fmt::Display;
use std::process::ExitCode;

use crate::output;

/// How a command ended. The discriminant is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Success = 0,
    /// The command failed, and no other code applies.
    Failure = 1,
    /// The options are invalid.
    Usage = 2,
    /// The outcome of a change or a test is unknown.
    Unknown = 3,
    /// The command got its answer, but the expected data was not there.
    NoMatch = 4,
    /// A script failed after it had changed the store.
    PartlyApplied = 5,
}

impl Exit {
    const ALL: [Self; 6] =
        [Self::Success, Self::Failure, Self::Usage, Self::Unknown, Self::NoMatch, Self::PartlyApplied];

    /// Returns the table of exit codes for `--help`.
    pub fn help() -> String {
        let rows = Self::ALL.map(|exit| format!("  {}  {}", exit as u8, exit.meaning()));
        format!("Exit codes:\n{}", rows.join("\n"))
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure; no key has changed, except those of `bench`",
            Self::Usage => "invalid command line, environment variable or configuration file",
            Self::Unknown => {
                "unknown outcome: a failed change may still take effect, or `stress` has no verdict"
            }
            Self::NoMatch => {
                "no match: the key has no value, `cas` did not swap, or the verified backup has no keys"
            }
            Self::PartlyApplied => "a script failed after its earlier commands had changed the store",
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Prints a program's error, if any, and returns its exit code. `classify` chooses the code for an error. A
/// command whose result [was lost](output::is_result_lost) does not count as a success.
pub fn finish<E: Display>(outcome: Result<ExitCode, E>, classify: impl FnOnce(&E) -> Exit) -> ExitCode {
    match outcome {
        Ok(code) if code == ExitCode::SUCCESS && output::is_result_lost() => Exit::Failure.into(),
        Ok(code) => code,
        Err(error) => {
            output::notice(&format!("error: {error:#}"));
            classify(&error).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readme_lists_every_exit_code() {
        let readme = include_str!("../../../OPERATING.md");

        for exit in Exit::ALL {
            let row = format!("| {} | {} |", exit as u8, exit.meaning());
            assert!(readme.contains(&row), "examples/OPERATING.md lacks the row {row}");
        }
    }
}
