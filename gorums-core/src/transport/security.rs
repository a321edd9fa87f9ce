//! Security for the byte streams under HTTP/2: either plaintext or TLS.

use crate::id::NodeId;
use crate::transport::{BoxedIo, PeerCertificates, Revocation, TransportError};

/// The pinned keys. Without TLS, this type is uninhabited.
#[cfg(feature = "_tls")]
pub(crate) type Pins = crate::transport::tls::PinnedKeys;
#[cfg(not(feature = "_tls"))]
pub(crate) enum Pins {}

/// How a client secures the byte streams that it opens.
#[derive(Clone, Debug, Default)]
pub(crate) enum ClientSecurity {
    #[default]
    Plain,
    #[cfg(feature = "_tls")]
    Tls(crate::transport::tls::ClientTls),
}

/// How a server secures the byte streams that it accepts.
#[derive(Clone, Debug, Default)]
pub(crate) enum ServerSecurity {
    #[default]
    Plain,
    #[cfg(feature = "_tls")]
    Tls(crate::transport::tls::ServerTls),
}

/// A byte stream that is ready for HTTP/2.
pub(crate) struct Secured {
    pub(crate) io: BoxedIo,
    pub(crate) certificates: Option<PeerCertificates>,
}

/// The error from a failed handshake, along with the underlying byte stream.
pub(crate) struct Unsecured {
    pub(crate) error: TransportError,
    #[cfg_attr(not(feature = "_tls"), allow(dead_code))]
    pub(crate) io: BoxedIo,
}

impl ClientSecurity {
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    pub(crate) fn pins(&self) -> Option<&Pins> {
        match self {
            Self::Plain => None,
            #[cfg(feature = "_tls")]
            Self::Tls(tls) => tls.pins(),
        }
    }

    /// If keys are pinned, checks that the server's key is still pinned for `node`, and returns a signal that
    /// fires when the key is revoked.
    #[cfg_attr(
        not(feature = "_tls"),
        allow(unused_variables, clippy::unused_self, clippy::unnecessary_wraps)
    )]
    pub(crate) fn watch_key(
        &self,
        node: NodeId,
        presented: Option<&PeerCertificates>,
    ) -> Result<Option<Revocation>, tonic::Status> {
        #[cfg(feature = "_tls")]
        if let Some(pins) = self.pins() {
            let key = presented.and_then(PeerCertificates::public_key);
            return pins.verify(node, key.as_ref()).map(Some);
        }
        Ok(None)
    }

    /// Secures a byte stream to a node.
    #[cfg_attr(not(feature = "_tls"), allow(clippy::unused_async))]
    pub(crate) async fn secure(
        &self,
        io: BoxedIo,
        address: &str,
        node: NodeId,
    ) -> Result<Secured, TransportError> {
        match self {
            Self::Plain => {
                let _ = (address, node);
                Ok(Secured { io, certificates: None })
            }
            #[cfg(feature = "_tls")]
            Self::Tls(tls) => tls.connect(io, address, node).await,
        }
    }
}

impl ServerSecurity {
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    pub(crate) fn pins(&self) -> Option<&Pins> {
        match self {
            Self::Plain => None,
            #[cfg(feature = "_tls")]
            Self::Tls(tls) => tls.pins().map(|(_, pins)| pins),
        }
    }

    /// Returns whether the server uses TLS, but never asks its clients for a certificate.
    pub(crate) fn lacks_client_ca(&self) -> bool {
        match self {
            Self::Plain => false,
            #[cfg(feature = "_tls")]
            Self::Tls(tls) => tls.lacks_client_ca(),
        }
    }

    /// Returns the server's own key, if the server uses pinned keys.
    #[cfg(feature = "_tls")]
    pub(crate) fn pinned_key(&self) -> Option<&crate::transport::tls::PublicKey> {
        match self {
            Self::Plain => None,
            Self::Tls(tls) => tls.pins().map(|(own, _)| own),
        }
    }

    /// Secures an accepted byte stream.
    #[cfg_attr(not(feature = "_tls"), allow(clippy::unused_async))]
    pub(crate) async fn secure(&self, io: BoxedIo) -> Result<Secured, Unsecured> {
        match self {
            Self::Plain => Ok(Secured { io, certificates: None }),
            #[cfg(feature = "_tls")]
            Self::Tls(tls) => tls.accept(io).await,
        }
    }
}
