//! Handshakes in which only the key of a certificate counts.
//!
//! A client checks the key of its server in the handshake. A server only has its client prove that it owns a key, and looks
//! that key up for each stream. So it can tell the client which key it has expected, and a host can do its handshakes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    ServerConfig, SignatureScheme,
};
use tokio_rustls::server::TlsStream;

use crate::id::NodeId;
use crate::transport::Io;
use crate::transport::tls::{ALPN, PinnedKeys, PrivateKey, PublicKey, VERSIONS, provider};

/// The limits on the handshakes for a host, which are the defaults of a gorums server.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HANDSHAKES: usize = 16_384;

impl PrivateKey {
    /// The settings of rustls 0.23 for the host of a mounted server with pinned keys.
    ///
    /// **They let every client connect**, with any key or none. The mounted server checks the keys of its own clients. The
    /// other services of the host have to do so themselves.
    pub fn server_config(&self) -> ServerConfig {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(VERSIONS)
            .expect("the provider of rustls has to support TLS 1.3")
            .with_client_cert_verifier(Arc::new(AnyKey))
            .with_cert_resolver(self.resolver());
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config
    }

    /// Secures connections with [`server_config`](Self::server_config), for tonic's `serve_with_incoming`. Handshakes run
    /// concurrently. A connection is dropped if its handshake fails, or takes over 5 s.
    pub fn tls_incoming<S, I>(&self, incoming: S) -> impl Stream<Item = io::Result<TlsStream<I>>> + use<S, I>
    where
        S: Stream<Item = io::Result<I>>,
        I: Io,
    {
        let acceptor = TlsAcceptor::from(Arc::new(self.server_config()));
        let handshake = move |io| {
            let accepting = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(io));
            async {
                let accepted = accepting.await.unwrap_or_else(|late| Err(late.into()));
                Ok(accepted.inspect_err(|error| tracing::debug!(%error, "a TLS handshake failed")).ok())
            }
        };
        let secured = incoming.map_ok(handshake).try_buffer_unordered(MAX_HANDSHAKES);
        secured.filter_map(|secured| std::future::ready(secured.transpose()))
    }
}

/// The settings for a connection to `node`.
pub(super) fn client_config(own: Option<&PrivateKey>, keys: &PinnedKeys, node: NodeId) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .expect("the provider of rustls has to support TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyOfNode { keys: keys.clone(), node }));
    let mut config = match own {
        Some(key) => builder.with_client_cert_resolver(key.resolver()),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

/// Accepts only a server with the key that is pinned for this node.
#[derive(Debug)]
struct KeyOfNode {
    keys: PinnedKeys,
    node: NodeId,
}

impl ServerCertVerifier for KeyOfNode {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.keys.verify(self.node, PublicKey::of_certificate(end_entity).as_ref()).map_err(|wrong| {
            CertificateError::Other(OtherError(Arc::new(io::Error::other(wrong.message().to_owned()))))
        })?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!();
}

/// Accepts a client that shows no key, or owns the key that it shows.
#[derive(Debug)]
struct AnyKey;

impl ClientCertVerifier for AnyKey {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
