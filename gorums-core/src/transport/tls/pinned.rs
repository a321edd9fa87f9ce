//! Handshakes with pinned keys, in which only a certificate's key matters.
//!
//! A client checks the server's key during the handshake. A server only requires the client to prove that it
//! owns a key, and looks that key up for each stream. This lets the server tell the client which key it
//! expected, and lets a host server perform the handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

use crate::transport::Io;
use crate::transport::tls::verify::AnyKey;
use crate::transport::tls::{PrivateKey, server};

/// Limits on the handshakes performed for a host server. They match the defaults of a gorums server.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HANDSHAKES: usize = 16_384;

impl PrivateKey {
    /// Returns a rustls 0.23 configuration for hosting a mounted server with pinned keys.
    ///
    /// **It lets any client connect**, with or without a key. The mounted server checks its own clients'
    /// keys; other services on the host server must do their own checks.
    pub fn server_config(&self) -> ServerConfig {
        server::new_config(Arc::new(AnyKey), self.resolver.clone())
    }

    /// Secures connections with [`server_config`](Self::server_config), for use with tonic's
    /// `serve_with_incoming`. Handshakes run concurrently. A connection is dropped if its handshake fails, or
    /// takes over 5 s.
    ///
    /// This example mounts a committee's member in a tonic server. The pinned keys do not protect that
    /// server's other services.
    ///
    /// ```no_run
    /// # async fn run(committee: gorums::Committee, key: gorums::PrivateKey) -> Result<(), Box<dyn std::error::Error>> {
    /// use tonic::transport::server::{Server, TcpIncoming};
    ///
    /// let tcp = TcpIncoming::bind("0.0.0.0:8080".parse()?)?.with_nodelay(Some(true));
    /// let incoming = key.tls_incoming(tcp);
    ///
    /// let (bound, mounted) = gorums::System::builder().committee(&committee).key(key).mount()?;
    /// let system = bound.serve();
    /// Server::builder().add_service(mounted).serve_with_incoming(incoming).await?;
    /// # Ok(system.stop().await?) }
    /// ```
    pub fn tls_incoming<S, I>(&self, incoming: S) -> impl Stream<Item = io::Result<TlsStream<I>>> + use<S, I>
    where
        S: Stream<Item = io::Result<I>>,
        I: Io,
    {
        let acceptor = TlsAcceptor::from(Arc::new(self.server_config()));
        let handshake = move |io| {
            let accepting = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(io));
            async {
                let accepted = accepting.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
                Ok(accepted.inspect_err(|error| tracing::debug!(%error, "a TLS handshake failed")).ok())
            }
        };

        let secured = incoming.map_ok(handshake).try_buffer_unordered(MAX_HANDSHAKES);
        secured.filter_map(|secured| std::future::ready(secured.transpose()))
    }
}
