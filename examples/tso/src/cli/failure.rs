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
    Call(#[from] tso::Error),
    #[error(transparent)]
    Node(#[from] raft::Error),
    #[error("cannot start: {0}")]
    Runtime(io::Error),
    /// `recover` cannot tell where the new cluster has to start.
    #[error("refusing to recover {} without --floor: {reason}", .data.display())]
    NoFloor { data: PathBuf, reason: String },
    #[error("not healthy: no node is granting timestamps")]
    Unhealthy,
    /// The stress test found a wrong timestamp, or a gap longer than `--max-gap`.
    #[error("{0}")]
    Violation(String),
    /// The stress test itself could not run.
    #[error("the test failed: {0}")]
    Stress(String),
}

impl Failure {
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Nodes(_) => Exit::Usage,
            Self::Setup(error) if error.is_invalid_command_line() => Exit::Usage,
            Self::Stress(_) => Exit::Unknown,
            _ => Exit::Failure,
        }
    }
}
