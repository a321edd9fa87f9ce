//! The program's errors and their exit codes.

use std::io;
use std::path::PathBuf;

use common::cli::SetupError;
use common::output::Exit;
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
    #[error("cannot start: {0}")]
    Runtime(io::Error),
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
    /// No node is a confirmed leader.
    #[error("not healthy: no leader is confirmed by a majority")]
    Unhealthy,
}

impl Failure {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Nodes(_) => Exit::Usage,
            Self::Setup(error) if error.is_invalid_command_line() => Exit::Usage,
            Self::Call(error) if error.is_ambiguous() => Exit::Unknown,
            Self::NoValue(_) => Exit::NoMatch,
            _ => Exit::Failure,
        }
    }
}
