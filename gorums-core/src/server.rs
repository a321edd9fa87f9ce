//! The server, which offers a node's services to the clients that connect to it.
//!
//! See ARCHITECTURE.md for how these modules are layered.

mod accept;
mod builder;
mod callbacks;
mod dispatch;
#[cfg(feature = "grpc")]
pub(crate) mod grpc;
mod handle;
pub(crate) mod handler;
pub(crate) mod hooks;
#[cfg(feature = "_mount")]
pub(crate) mod mount;
mod overload;
pub(crate) mod peers;
mod refusal;
pub(crate) mod serving;
pub(crate) mod session;
pub(crate) mod tasks;

pub(crate) use self::accept::incoming::Listener;
pub use self::accept::incoming::{Incoming, TcpIncoming};
pub use self::accept::listen::BoundServer;
pub use self::builder::ServerBuilder;
pub use self::handle::ServerHandle;
pub use self::handler::members_only::MembersOnly;
pub use self::tasks::ServerStats;

/// A gorums server, which offers the services of one node.
///
/// Use [`builder`](Self::builder) to configure and start one.
///
/// ```no_run
/// # async fn run(storage: impl gorums::codegen::Service) -> Result<(), gorums::ServerError> {
/// use gorums::Server;
///
/// Server::builder().add_service(storage).serve("127.0.0.1:8080").await
/// # }
/// ```
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Returns a builder with no services and the default limits.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::new()
    }
}
