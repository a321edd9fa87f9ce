//! TLS between nodes, using rustls. Only TLS 1.3 is supported, with ring, aws-lc-rs or the application's
//! crypto provider.
//!
//! Sessions are never resumed, so every connection fully verifies the certificates. Otherwise, a session
//! ticket could keep a replaced or expired certificate usable.
//!
//! TLS sits between the connector and HTTP/2, so it encrypts every transport, not only TCP. A client verifies
//! the server's node id during the handshake, so a server with the wrong id learns that it was rejected, and
//! never sees the client's certificate. With `from_rustls`, the id is checked after the handshake.

mod advice;
mod client;
mod der;
mod error;
mod explain;
mod keys;
mod material;
mod pem;
mod pinned;
mod pins;
mod policy;
mod reload;
mod renewal;
mod revocation_lists;
mod server;
mod trust;
mod verify;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{SupportedProtocolVersion, version};

pub use self::client::ClientTls;
pub use self::error::TlsError;
pub use self::keys::{PrivateKey, PublicKey};
pub(crate) use self::pins::KeyMap;
pub use self::pins::PinnedKeys;
pub use self::server::ServerTls;
use crate::id::NodeId;
use crate::transport::PeerCertificates;

/// A user-supplied function that maps a peer's certificates to its node id.
type Identify = Arc<dyn Fn(&PeerCertificates) -> Option<NodeId> + Send + Sync>;

/// The application protocol inside TLS. It is required, so that a connection cannot be redirected to another
/// service that uses the same certificate.
const ALPN: &[u8] = b"h2";
const VERSIONS: &[&SupportedProtocolVersion] = &[&version::TLS13];
const NEEDS_TLS13: &str = "the rustls crypto provider must support TLS 1.3";

/// Returns the crypto provider that this crate's features select. If `tls-no-provider` is enabled too, an
/// installed provider takes precedence.
#[cfg(any(feature = "tls", feature = "tls-aws-lc"))]
#[allow(deprecated, reason = "rustls deprecates ring, which has no post-quantum algorithms")]
fn provider() -> Arc<CryptoProvider> {
    // aws-lc-rs wins over ring, because `mount` or another crate may have enabled `tls` implicitly.
    #[cfg(feature = "tls-aws-lc")]
    use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
    #[cfg(not(feature = "tls-aws-lc"))]
    use tokio_rustls::rustls::crypto::ring::default_provider;

    let installed = CryptoProvider::get_default().filter(|_| cfg!(feature = "tls-no-provider"));
    installed.cloned().unwrap_or_else(|| Arc::new(default_provider()))
}

/// Returns the process-wide default provider. This goes through a rustls builder, because only the builders
/// can select a provider based on the enabled rustls features. If there is no provider, the builder panics
/// with instructions for installing one.
#[cfg(not(any(feature = "tls", feature = "tls-aws-lc")))]
#[allow(deprecated, reason = "the builder that newer versions recommend has to be given a provider")]
fn provider() -> Arc<CryptoProvider> {
    tokio_rustls::rustls::ClientConfig::builder().crypto_provider().clone()
}

/// Extracts the peer's identity from a verified certificate chain, which must be ordered leaf first.
pub(crate) fn shown(chain: &[CertificateDer<'_>]) -> PeerCertificates {
    let leaf = chain.first().and_then(|leaf| webpki::EndEntityCert::try_from(leaf).ok());
    let dns_names = leaf.iter().flat_map(|leaf| leaf.valid_dns_names()).map(str::to_owned).collect();
    let uris = leaf.iter().flat_map(|leaf| leaf.valid_uri_names()).map(str::to_owned).collect();
    PeerCertificates::new(chain.iter().map(|certificate| certificate.to_vec()).collect(), dns_names, uris)
}
