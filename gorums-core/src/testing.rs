//! Tools for testing protocols that are built on gorums, with faults on demand. Feature `testing`.
//!
//! - [`sim`]: simulations. Nodes and clients run on hosts that crash, pause and lose their links, in virtual time, for
//!   many seeds. A failure comes with a command that repeats it, and a diagram.
//! - [`Cluster`]: servers with a faulty link in front of each, or members of a system with a faulty link
//!   between any two of them.
//! - [`MockNodes`]: fake nodes for unit tests. The test decides what they answer, and in which order.
//! - [`TestContext`]: a context with which a unit test calls a handler directly.
//! - [`Proxy`]: a TCP proxy in front of a node. It can hold back traffic, like a network that loses packets,
//!   delay it, stop reading, or reset connections.
//! - [`Network`]: an in-memory network with the same faults, for tests with a paused clock.
//!
//! With the feature `turmoil`, nodes also run on the simulated network of that crate.

#[doc(hidden)]
#[allow(missing_docs, reason = "the variants mirror documented ones")]
pub mod catalog;
mod cluster;
mod context;
mod fault;
mod mock;
mod network;
mod proxy;
pub mod sim;
#[cfg(feature = "turmoil")]
mod turmoil;

pub use self::cluster::Cluster;
pub use self::context::TestContext;
pub use self::fault::{Direction, Faults, Traffic};
pub use self::mock::{Held, HeldStream, MockMethod, MockNodes, MockOneWay, MockStream};
pub use self::network::{Listener, Network};
pub use self::proxy::Proxy;
#[cfg(feature = "turmoil")]
pub use self::turmoil::{TurmoilConnector, TurmoilIncoming};
