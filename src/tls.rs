//! Encrypted connections, and proof of who is at the other end.
//!
//! Most of this module needs the feature `tls` or `tls-no-provider`. Pass a `ServerTls` to the method `tls` of a [`ServerBuilder`](crate::ServerBuilder), and a `ClientTls` to
//! that of a [`ConfigurationBuilder`](crate::ConfigurationBuilder). With mutual TLS, as here, the server also verifies its clients:
//!
//! ```no_run
//! # #[cfg(feature = "tls")]
//! # fn builders() -> Result<(), gorums::tls::TlsError> {
//! use gorums::tls::{ClientTls, ServerTls};
//!
//! let tls = ServerTls::from_files("node.pem", "node.key")?.client_ca_file("ca.pem")?;
//! let server = gorums::Server::builder().tls(tls);
//!
//! let tls = ClientTls::from_ca_file("ca.pem")?.identity_files("client.pem", "client.key")?;
//! let client = gorums::Configuration::builder().tls(tls);
//! # Ok(()) }
//! ```
//!
//! Nodes that know one another's public keys need no certificate authority: they use `PinnedKeys`.

pub use gorums_core::PeerCertificates;

#[cfg(any(feature = "tls", feature = "tls-no-provider"))]
#[doc = feature_badge!("tls")]
pub use gorums_core::{ClientTls, PinnedKeys, PrivateKey, PublicKey, ServerTls, TlsError};
