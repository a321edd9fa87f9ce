//! Errors from the steps that the programs share.

use std::io;
use std::net::SocketAddr;

use gorums::{ConfigError, ServerError, TlsError};

/// An error in a step that the programs share.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// An option is missing, or conflicts with another one.
    #[error("{0}")]
    Usage(&'static str),
    /// `--nodes` repeats an id or an address.
    #[error("--nodes lists {0}: give each node its own id and address")]
    Repeated(String),
    /// A node's address is invalid.
    #[error(transparent)]
    Address(#[from] ConfigError),
    /// A certificate or key file is unreadable or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The gorums server cannot start.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// A node without TLS would serve other machines.
    #[error(
        "without TLS, anyone who can reach {address} could read and change the data. Pass --tls-ca, \
         --tls-cert and --tls-key. If you trust the whole network, or the cluster already runs without TLS, \
         pass --insecure or set {prefix}_INSECURE=true"
    )]
    Exposed {
        /// The address that the node would bind.
        address: SocketAddr,
        /// The prefix of the program's environment variables.
        prefix: &'static str,
    },
    /// A directory cannot be used, or a node has not started or has failed.
    #[error("{0}")]
    Failed(String),
    /// An address cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address, as the user gave it.
        address: String,
        /// The error from binding the socket.
        error: io::Error,
    },
}

impl SetupError {
    /// Returns whether the error was caused by an invalid command line.
    pub fn is_invalid_command_line(&self) -> bool {
        matches!(self, Self::Usage(_) | Self::Repeated(_) | Self::Address(_) | Self::Exposed { .. })
    }
}
