//! Errors from setting up a configuration or a server.

use std::fmt;
use std::io;
use std::sync::Arc;

use crate::error::{NodeError, print};
use crate::id::NodeId;

/// An error from creating a configuration.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// use gorums::{ConfigError, Configuration};
///
/// let error = Configuration::builder().nodes(["10.0.0.1"]).connect_lazy().unwrap_err();
/// assert!(matches!(error, ConfigError::BadAddress { reason: "it has no port", .. }));
/// # }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// No nodes were given.
    #[error(
        "a configuration needs at least one node: pass addresses to `.nodes([..])`, such as \"10.0.0.1:8080\""
    )]
    NoNodes,
    /// Node id 0 was given.
    #[error("node id 0 (for {address}) is not allowed: ids start at 1")]
    ZeroId {
        /// The node's address.
        address: String,
    },
    /// Two nodes have the same id.
    #[error("node id {id} is listed twice, for {first} and {second}: each node needs its own id")]
    DuplicateId {
        /// The duplicate id.
        id: NodeId,
        /// The first node's address.
        first: String,
        /// The second node's address.
        second: String,
    },
    /// Two nodes have the same address.
    #[error("nodes {first} and {second} have the same address {address}: one process would vote twice")]
    DuplicateAddress {
        /// The duplicate address.
        address: String,
        /// The first node with this address.
        first: NodeId,
        /// The second node with this address.
        second: NodeId,
    },
    /// An address is not of the form `host:port`, and does not name a Unix socket.
    #[error(
        "bad address {address:?}: {reason}; use the form \"host:port\", such as \"10.0.0.1:8080\" or \
         \"[::1]:80\", or \"unix:path\""
    )]
    BadAddress {
        /// The invalid address.
        address: String,
        /// Why the address is invalid.
        reason: &'static str,
    },
    /// The two configurations were built separately and cannot be combined.
    #[error(
        "these configurations come from different builders: derive one from the other, with `extend` or `without`"
    )]
    SeparatePools,
    /// A server's peers and clients cannot be extended: they come and go with their connections.
    #[error("cannot add nodes to a server's peers or clients: they join when they connect")]
    Inbound,
    /// The function was not called from within a Tokio runtime.
    #[error(
        "a configuration needs a Tokio runtime: create it in `#[tokio::main]`, or after `Runtime::enter`"
    )]
    NoRuntime,
    /// Some nodes could not be reached. Only [`connect`](crate::ConfigurationBuilder::connect) and
    /// [`wait_connected`](crate::Configuration::wait_connected) return this.
    #[error("could not connect to every node: {}", list(.0))]
    Connect(Vec<NodeError>),
    /// [`select`](crate::ConfigurationExt::select) was given these ids, which are not in the configuration.
    #[error(
        "the configuration has no nodes with the ids {0:?}: correct the ids, or add the nodes with `extend`"
    )]
    UnknownNodes(Vec<u32>),
    /// [`Clients::new`](crate::Clients::new) was given no clients.
    #[error("a quorum needs at least one client: pass (id, client) pairs to `Clients::new`")]
    NoClients,
    /// A [`Committee`](crate::Committee) is invalid, or incompatible with this process.
    #[error("the committee cannot be used: {reason}")]
    BadCommittee {
        /// The cause, and how to fix it.
        reason: String,
    },
}

impl ConfigError {
    pub(crate) fn bad_committee(reason: impl Into<String>) -> Self {
        Self::BadCommittee { reason: reason.into() }
    }
}

fn list(errors: &[NodeError]) -> String {
    errors.iter().map(|error| format!("{error:#}")).collect::<Vec<_>>().join("; ")
}

/// An error from starting or running a server.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// use gorums::{Server, ServerError};
///
/// let result = Server::builder().bind("no port").await;
/// assert!(matches!(result, Err(ServerError::Bind { .. })));
/// # }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The id is not a valid member id.
    #[error(
        "{id} is not a valid member id: ids range from 1 to 1048575, and the server itself must be one of \
         the members"
    )]
    BadId {
        /// The invalid id.
        id: u32,
    },
    /// The reflection descriptors are not an encoded `FileDescriptorSet`.
    #[cfg(feature = "reflection")]
    #[error("the file descriptor set for reflection cannot be read: {reason}")]
    BadDescriptors {
        /// Why the descriptors could not be decoded.
        reason: String,
    },
    /// The server cannot listen on this address.
    #[error(fmt = cannot_listen)]
    Bind {
        /// The requested address.
        address: String,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The server cannot be [mounted](crate::ServerBuilder::mount).
    #[cfg(feature = "_mount")]
    #[error("cannot mount this server: {reason}")]
    Mount {
        /// The cause, and how to fix it.
        reason: &'static str,
    },
    /// A per-method setting names a method that the server does not offer, or to which it cannot apply.
    #[error(fmt = unknown_method)]
    UnknownMethod {
        /// The setting, such as `latency_target`.
        setting: &'static str,
        /// The name that the setting was given.
        method: String,
        /// The methods to which the setting can apply.
        candidates: Vec<&'static str>,
    },
    /// The server has stopped, but could not finish the work that it had accepted.
    #[error(transparent)]
    Drain(#[from] super::DrainError),
}

fn cannot_listen(address: &str, source: &Arc<io::Error>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    print(f, format_args!("cannot listen on {address}"), Some(source))
}

fn unknown_method(
    setting: &str,
    method: &str,
    candidates: &[&str],
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    write!(f, "`{setting}` names the method {method:?}, but ")?;
    match candidates {
        [] => write!(f, "there is no method to which it can apply: add the method's service"),
        _ => write!(f, "it can apply only to these methods: {}", candidates.join(", ")),
    }
}

impl ServerError {
    pub(crate) fn bind(address: &str, source: io::Error) -> Self {
        Self::Bind { address: address.to_owned(), source: Arc::new(source) }
    }
}
