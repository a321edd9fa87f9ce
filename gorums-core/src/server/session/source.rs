//! The paths by which requests reach a handler, and what a session knows about the sender on each path.
//!
//! A session takes its limits from its process's server, or from its channel's pool if there is no server.
//! `server/request_paths.md` shows which limits apply where.

use std::sync::Arc;

use crate::link::channel::Channel;
use crate::link::node::Node;
use crate::peer::access::Permit;
use crate::server::session::drain::Drain;
use crate::server::session::peer::Peer;
use crate::transport::{PeerCertificates, TransportOptions};

/// The path by which a session's requests arrive.
#[allow(clippy::large_enum_variant, reason = "it is only an argument; its size depends on the features")]
pub(crate) enum RequestSource<'a> {
    /// A node stream or plain gRPC call that the server has admitted. Only this path runs the connect hooks.
    Accepted(Peer),
    /// A connection that this process has dialled. The sender did not open the stream, so there is no
    /// connection metadata.
    Dialled {
        certificates: Option<PeerCertificates>,
        permit: Option<Arc<Permit>>,
        drain: Option<&'a Drain>,
        server_limits: Option<&'a TransportOptions>,
    },
    /// The local node, which has no certificates and is exempt from bans and peer limits.
    LocalNode { drain: Option<&'a Drain>, server_limits: Option<&'a TransportOptions> },
}

impl<'a> RequestSource<'a> {
    /// Returns the limits of this process's server, if the requests do not arrive through that server.
    pub(super) fn server_limits(&self) -> Option<&'a TransportOptions> {
        match self {
            Self::Accepted(_) => None,
            Self::Dialled { server_limits, .. } | Self::LocalNode { server_limits, .. } => *server_limits,
        }
    }

    /// Returns the sender and, if the channel belongs to a system's configuration, the drain that waits for
    /// its requests.
    pub(super) fn into_parts(self, channel: &Arc<Channel>) -> (Peer, Option<&'a Drain>) {
        let callable = || Peer { node: Some(Node::borrowing_channel(channel.clone())), ..Peer::default() };
        match self {
            Self::Accepted(peer) => (peer, None),
            Self::Dialled { certificates, permit, drain, .. } => {
                (Peer { certificates, permit, ..callable() }, drain)
            }
            Self::LocalNode { drain, .. } => {
                let metadata = channel.pool().options().headers.borrow().clone();
                (Peer { metadata, ..callable() }, drain)
            }
        }
    }
}
