//! Tools for testing gorums protocols with injected faults. Requires the `testing` feature, except for
//! the [functions that a protocol calls](sim#calls-from-your-protocol).
//!
//! - [`sim`]: simulations that run in virtual time, across many seeds. Nodes and clients run on hosts that
//!   crash, pause and lose connectivity. A failure comes with a command that reproduces it, and a diagram.
//! - [`Cluster`]: servers with a faulty link in front of each, or members of a system with a faulty link
//!   between any two of them.
//! - [`MockNodes`]: fake nodes for unit tests. The test decides what they reply, and in what order.
//! - [`TestContext`]: a context for calling a handler directly in a unit test.
//! - [`Proxy`]: a TCP proxy in front of a node. It can hold back traffic (as packet loss would), delay it,
//!   stop reading, or reset connections.
//! - [`Network`]: an in-memory network with the same faults, for tests with a paused clock.
//!
//! With the `turmoil` feature, nodes can also run on turmoil's simulated network.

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
#[doc(hidden)]
pub use crate::link::outbox::overdue::override_max_handler_sleep;
