//! What a server knows of a connection. A proxy may put the streams of many clients on one connection, and those of one
//! client on many, so each stream is admitted by what it carries itself.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

use crate::peer::access::ConnectionId;
use crate::server::peers::registry::Caller;
use crate::transport::{Hop, PeerCertificates};

/// The other end of a connection: a client, or a proxy.
#[derive(Clone, Default)]
pub(crate) struct Origin {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) certificates: Option<PeerCertificates>,
    /// The client could have shown a certificate, so its claim is not believed without one.
    pub(crate) needs_proof: bool,
    /// The server has made the handshake with pinned keys, so no proxy is in between.
    pub(crate) is_pinned: bool,
    /// Absent if the host of a mounted server does not tell its connections apart.
    pub(crate) connection: Option<ConnectionId>,
    /// Cancelled to close the connection.
    pub(crate) unwelcome: CancellationToken,
    pub(crate) hop: Hop,
    /// Who opened the first stream, if no proxy is in between. Older clients do not name their main stream.
    pub(crate) first: Arc<SetOnce<Caller>>,
    /// What the layers of a host have added to the request.
    #[cfg(feature = "mount")]
    pub(crate) extensions: http::Extensions,
}

impl Origin {
    /// The token that closes the connection; `None` if a proxy may have put other clients on it.
    pub(crate) fn closer(&self) -> Option<&CancellationToken> {
        (self.is_pinned || self.hop.is_rust_node()).then_some(&self.unwelcome)
    }

    /// Closes the connection of a client that was shut out, unless others may share it.
    pub(crate) fn hang_up(&self) {
        self.closer().into_iter().for_each(CancellationToken::cancel);
    }
}
