//! The program's errors and their exit codes.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use common::cli::SetupError;
use gorums::ConfigError;

/// An error that ends a command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The command line is invalid.
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Nodes(#[from] ConfigError),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    Call(#[from] tso::Error),
    #[error(transparent)]
    Node(#[from] raft::Error),
    #[error("cannot start: {0}")]
    Runtime(io::Error),
    #[error("cannot start on {}: {reason}", .data.display())]
    Start { data: PathBuf, reason: String },
    #[error("cannot recover {}: {error}", .data.display())]
    Recover { data: PathBuf, error: io::Error },
    #[error("node {id} did not start: {reason}")]
    Spawn { id: u32, reason: String },
    /// The stress test found a wrong timestamp, or a gap longer than `--max-gap`.
    #[error("{0}")]
    Violation(String),
    /// The stress test itself could not run.
    #[error("the test failed: {0}")]
    Stress(String),
}

impl Failure {
    /// Returns 2 for an invalid command line, 3 if a test or its processes could not run, and 1 for any other
    /// failure, including a wrong timestamp.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage(_) | Self::Nodes(_) => ExitCode::from(2),
            Self::Setup(error) if error.is_invalid_command_line() => ExitCode::from(2),
            Self::Stress(_) | Self::Spawn { .. } | Self::Runtime(_) => ExitCode::from(3),
            _ => ExitCode::FAILURE,
        }
    }
}
