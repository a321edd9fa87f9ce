//! Servers, their handlers, and systems of servers that call one another.
//!
//! Add your services to [`Server::builder`], [`bind`](ServerBuilder::bind) an address, and
//! [`serve`](BoundServer::serve):
//!
//! ```no_run
//! # async fn run(service: impl gorums::Service) -> Result<(), gorums::ServerError> {
//! let server = gorums::Server::builder().add_service(service).bind("0.0.0.0:8080").await?;
//! let handle = server.handle(); // stops the server
//! server.serve().await
//! # }
//! ```
//!
//! A handler gets request details from a [`ServerContext`]. It sends a stream of replies through [`Updates`],
//! and reads an upload from [`Requests`]. By default, the next request with the same sender and order key
//! waits until the handler returns or releases its [`Turn`].
//!
//! A [`System`] is a server together with a configuration of all members. A [`Committee`] can replace the
//! member list. [`MembersOnly`] restricts a service to members, and [`PeerLimits`] bounds each peer's
//! resource use.

#[doc(no_inline)]
pub use crate::{Server, ServerBuilder, ServerContext, ServerHandle, System, SystemBuilder};

pub use gorums_core::{
    BoundServer, BoundSystem, Committee, ConnectRequest, MembersOnly, PeerId, PeerLimits, Requests, Turn,
    Updates,
};

#[cfg(feature = "grpc")]
#[doc = feature_badge!("grpc")]
pub use gorums_core::GrpcContext;
#[cfg(feature = "grpc")]
#[doc = feature_badge!("grpc")]
pub use gorums_core::GrpcPeer;

#[cfg(feature = "health")]
#[doc = feature_badge!("health")]
pub use gorums_core::Health;

#[cfg(any(feature = "mount", feature = "mount-no-provider"))]
#[doc = feature_badge!("mount")]
pub use gorums_core::MountedServer;
#[cfg(any(feature = "mount", feature = "mount-no-provider"))]
#[doc = feature_badge!("mount")]
pub use gorums_core::PlainService;
