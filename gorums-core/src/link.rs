//! Nodes and the links to them: everything between a call and the network.
//!
//! Start with the [`router`], which decides where each incoming message goes. The router hands requests over
//! through [`router::serving`], so the link depends on neither servers nor handlers.
//!
//! Three types own a link's state, each with a different lifetime: an [`endpoint`] for the node, a
//! [`channel`] for each order key, and an [`outbox`] with its [driver](stream::driver) for each stream.
//!
//! The modules form layers, which `ARCHITECTURE.md` lists.

pub(crate) mod backoff;
pub(crate) mod calls;
pub(crate) mod channel;
pub(crate) mod dial;
pub(crate) mod endpoint;
pub(crate) mod flow;
pub(crate) mod handling;
pub(crate) mod ids;
pub(crate) mod node;
pub(crate) mod outbox;
pub(crate) mod pool;
pub(crate) mod queue;
pub(crate) mod router;
pub(crate) mod stream;
pub(crate) mod trace_context;
pub(crate) mod uploads;
