//! Errors that end the program.

use std::io;
use std::path::PathBuf;

use common::cli::SetupError;
use common::output::Exit;
use gorums::{ConfigError, ServerError, SystemError, TlsError};
use storage::DiskError;

/// An error that ends the program.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The options are invalid or conflict with each other.
    #[error("{0}")]
    Usage(String),
    /// The node ids or addresses are invalid.
    #[error(transparent)]
    Nodes(#[from] ConfigError),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    System(SystemError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file with the in-process nodes' addresses cannot be read or written.
    #[error("{}: {reason}", .path.display())]
    Addresses { path: PathBuf, reason: String },
    #[error("{}: {reason}", .path.display())]
    Backup { path: PathBuf, reason: String, has_written: bool },
    #[error("cannot read {}: {error}", .path.display())]
    Read { path: PathBuf, error: io::Error },
    /// The node in this process has failed.
    #[error("the node has stopped: {0}")]
    Stopped(String),
    #[error("cannot start: {0}")]
    Runtime(#[from] io::Error),
    #[error("cannot listen on {address}: {error}")]
    Listen { address: String, error: io::Error },
    #[error("cannot read from the terminal: {0}")]
    Prompt(#[from] rustyline::error::ReadlineError),
    #[error("the node at {address} did not start: {reason}")]
    Spawn { address: String, reason: String },
    #[error("all nodes have exited")]
    NoneLeft,
}

impl Failure {
    pub(crate) fn usage(reason: &str) -> Self {
        Self::Usage(reason.to_owned())
    }

    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Nodes(_) => Exit::Usage,
            Self::Setup(error) if error.is_invalid_command_line() => Exit::Usage,
            Self::Backup { has_written: true, .. } => Exit::Unknown,
            _ => Exit::Failure,
        }
    }
}

impl From<SystemError> for Failure {
    fn from(error: SystemError) -> Self {
        match error {
            SystemError::Config(error) => Self::Nodes(error),
            error => Self::System(error),
        }
    }
}

impl From<ServerError> for Failure {
    fn from(error: ServerError) -> Self {
        Self::System(SystemError::Server(error))
    }
}
