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
    Call(#[from] raft::Error),
    /// A read failed. Reads have no side effects, so the outcome is never ambiguous.
    #[error(transparent)]
    Read(raft::Error),
    /// The local node stopped because of an error.
    #[error("the node has stopped: {0}")]
    Stopped(String),
    #[error("cannot start: {0}")]
    Runtime(io::Error),
    #[error("cannot start on {}: {reason}", .data.display())]
    Start { data: PathBuf, reason: String },
    #[error("cannot recover {}: {error}", .data.display())]
    Recover { data: PathBuf, error: io::Error },
    #[error("cannot read {}: {error}", .file.display())]
    File { file: PathBuf, error: io::Error },
    #[error("cannot write {}: {error}", .file.display())]
    Output { file: PathBuf, error: io::Error },
    #[error("the key {0:?} has no value")]
    NoValue(String),
    #[error(
        "the node serving this watch was removed or cut off, so the watch may miss changes: reread the keys \
         and start a new watch"
    )]
    CutOff,
    #[error("cannot read from the terminal: {0}")]
    Prompt(#[from] rustyline::error::ReadlineError),
    #[error("node {id} did not start: {reason}")]
    Spawn { id: u32, reason: String },
    /// No node is a confirmed leader.
    #[error("not healthy")]
    Unhealthy,
}

impl Failure {
    /// Returns 2 for an invalid command line, 3 for a write whose outcome is unknown, and 1 for any other
    /// failure.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage(_) | Self::Nodes(_) => ExitCode::from(2),
            Self::Setup(error) if error.is_invalid_command_line() => ExitCode::from(2),
            Self::Call(error) if error.is_ambiguous() => ExitCode::from(3),
            _ => ExitCode::FAILURE,
        }
    }
}
