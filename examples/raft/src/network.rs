//! The messages between the nodes, over gorums.
//!
//! There is one connection to each peer, with four [lanes](Lane), each with an order key of its own: heartbeats and votes;
//! entries; snapshots; and calls that are forwarded. Bulk on one lane delays no other: not in a queue, not in the window of a
//! stream, not behind a handler that takes its time. Within a lane, gorums keeps the order.
//!
//! Every call has a deadline: that of the engine, so that no task of the engine ever waits for a peer that hangs. Its soft
//! limit is the deadline of the rpc, which travels with it; its hard limit ends whatever is left. Appends with entries wait
//! for the link and for the disk of the peer: the engine derives their limits from the heartbeat interval, as if they did not,
//! which is why they get as long as a chunk of a snapshot. That a peer is gone is noticed by its connection long before.

mod admission;
mod client;
mod factory;
mod inbound;
mod peers;

pub(crate) use self::admission::Admission;
pub(crate) use self::factory::Network;
pub(crate) use self::inbound::{PeerService, in_turn};
pub(crate) use self::peers::{Connect, Lane, Peers, Release};
