//! Nodes, and the links to them: all that is between a call and the network.
//!
//! Three types own the state of a link, each for its own lifetime: an [`endpoint`] for the node, a [`channel`] for each
//! order key, and an [`outbox`] with its [driver](stream::driver) for each stream.
//!
//! Incoming requests are passed on through [`serving`]: the link knows neither servers nor handlers.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod budget;
pub(crate) mod channel;
pub(crate) mod claims;
pub(crate) mod dial;
pub(crate) mod directory;
pub(crate) mod endpoint;
pub(crate) mod entry;
pub(crate) mod flow;
pub(crate) mod functions;
pub(crate) mod handling;
pub(crate) mod ids;
pub(crate) mod ledger;
pub(crate) mod members;
#[cfg(feature = "metrics")]
pub(crate) mod metrics;
pub(crate) mod node;
pub(crate) mod options;
pub(crate) mod outbox;
pub(crate) mod pending;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod redial;
pub(crate) mod roster;
pub(crate) mod router;
pub(crate) mod serving;
pub(crate) mod spares;
pub(crate) mod state;
pub(crate) mod stats;
pub(crate) mod stream;
