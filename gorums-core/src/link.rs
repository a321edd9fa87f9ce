//! Nodes, and the links to them: all that is between a call and the network.
//!
//! Three types own the state of a link, each for its own lifetime: an [endpoint](node::endpoint) for the node, a [`channel`] for
//! each order key, and an [outbox](stream::outbox) with its [driver](stream::driver) for each stream.
//!
//! Incoming requests are passed on through [`stream::serving`]: the link knows neither servers nor handlers.

pub(crate) mod calls;
pub(crate) mod channel;
pub(crate) mod dial;
pub(crate) mod flow;
pub(crate) mod ids;
pub(crate) mod node;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod router;
pub(crate) mod stream;
