//! Server-side TLS.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, ProducesTickets, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::SingleCertAndKey;

use crate::id::NodeId;
use crate::transport::activity;
use crate::transport::security::{Secured, Unsecured};
use crate::transport::tls::explain::{SERVER, explained, failure, wrong_protocol};
use crate::transport::tls::material::{Chain, Identity, Source, Usage};
use crate::transport::tls::reload::Reloadable;
use crate::transport::tls::trust::Trust;
use crate::transport::tls::{
    ALPN, Identify, NEEDS_TLS13, PinnedKeys, PrivateKey, PublicKey, TlsError, VERSIONS, provider, shown,
};
use crate::transport::{BoxedIo, PeerCertificates};

/// A server's TLS settings: its certificate, and which clients it accepts.
///
/// Clones share their certificates. If you [reload](Self::reload) or replace them through one clone, all
/// clones use them, even in a running server. Existing connections keep the old certificates.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::{Server, ServerTls};
///
/// let tls = ServerTls::from_files("node.pem", "node.key")?.client_ca_file("ca.pem")?;
/// let server = Server::builder().tls(tls.clone());
/// // .. later, after the files are renewed:
/// tls.reload()?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct ServerTls {
    mode: Mode,
    identify: Option<Identify>,
}

#[derive(Clone)]
enum Mode {
    Certificates(Arc<Reloadable<Material, ServerConfig>>),
    Pinned { config: Arc<ServerConfig>, own: PublicKey, keys: PinnedKeys },
    Rustls(Arc<ServerConfig>),
}

#[derive(Clone, Debug)]
struct Material {
    identity: Identity,
    client_ca: Option<Source>,
}

impl ServerTls {
    /// Uses the given PEM certificate chain and key. The server's certificate comes first, followed by any
    /// intermediates.
    ///
    /// All constructors read PEM in the same way:
    ///
    /// | file contents | result |
    /// |---|---|
    /// | a byte order mark at the start (which UTF-16 requires), or any line endings | all blocks are read as usual |
    /// | text between blocks, or a block whose lines all start with `#`, `;` or `//` | that part is ignored |
    /// | a malformed, incomplete or indented block, a marker that is not on a line of its own, or mixed encodings | the whole file is rejected with [`TlsError::Pem`], which gives the line and the cause |
    /// | several keys | gorums uses the first key, and logs a warning |
    pub fn from_pem(certificates: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::new(Material { identity: Identity::bytes(certificates, key), client_ca: None }, None)
    }

    /// Like [`from_pem`](Self::from_pem), but reads files using blocking I/O.
    pub fn from_files(certificates: impl AsRef<Path>, key: impl AsRef<Path>) -> Result<Self, TlsError> {
        Self::new(Material { identity: Identity::files(certificates, key), client_ca: None }, None)
    }

    /// Returns the certificates in a chain or a CA file, in order, as [`from_pem`](Self::from_pem) reads them.
    /// Use this to inspect exactly what gorums loads, for example to monitor when it expires.
    ///
    /// Fails if the PEM or a certificate is malformed. The list is empty if there are no certificates.
    pub fn parse_certificates(pem: impl AsRef<[u8]>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        Source::bytes("the certificates", pem).contents()?.certificates().collect()
    }

    /// Authenticates with `own`, and identifies each client as the node its key is pinned for. Other clients
    /// are rejected unless you [allow them](crate::ServerBuilder::allow_anonymous_clients).
    pub fn pinned(own: &PrivateKey, keys: &PinnedKeys) -> Self {
        let config = Arc::new(own.server_config());
        Self { mode: Mode::Pinned { config, own: own.public_key(), keys: keys.clone() }, identify: None }
    }

    /// Uses a custom rustls 0.23 configuration, with ALPN set to `h2`. [`identify`](Self::identify)
    /// determines a client's node id. It should rely only on those parts of a certificate that your verifier
    /// has checked. A client without a certificate is not a member.
    ///
    /// Session resumption, tickets and early data are turned off, so that your verifier checks every
    /// connection.
    pub fn from_rustls(
        config: ServerConfig,
        identify: impl Fn(&PeerCertificates) -> Option<NodeId> + Send + Sync + 'static,
    ) -> Self {
        Self { mode: Mode::Rustls(Arc::new(restrict(config))), identify: Some(Arc::new(identify)) }
    }

    /// Enables mutual TLS: clients must present a certificate issued by a CA in the given PEM. A non-CA
    /// certificate vouches only for itself. If the PEM also contains revocation lists, the certificates on
    /// them are rejected.
    ///
    /// The server then accepts a client as a given member of the [system](crate::ServerBuilder::membership)
    /// only if its certificate identifies that node, through a `gorums://node/<id>` URI in its subject
    /// alternative names or through `identify`.
    pub fn client_ca_pem(self, ca: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        self.with_client_ca(Source::bytes("client CA", ca))
    }

    /// Like [`client_ca_pem`](Self::client_ca_pem), but reads a file.
    pub fn client_ca_file(self, ca: impl AsRef<Path>) -> Result<Self, TlsError> {
        self.with_client_ca(Source::file(ca))
    }

    /// Sets a function that maps a client's verified certificate to its node id, replacing the
    /// `gorums://node/<id>` URI. It returns `None` for a client that is not a node. It has no effect with
    /// pinned keys, or for clients without a certificate.
    ///
    /// The function is called once per connection, and should not block.
    #[must_use]
    pub fn identify(
        mut self,
        identify: impl Fn(&PeerCertificates) -> Option<NodeId> + Send + Sync + 'static,
    ) -> Self {
        self.identify = Some(Arc::new(identify));
        self
    }

    /// Reloads all files for new connections, using blocking I/O. Certificates supplied as bytes are
    /// unchanged.
    ///
    /// Logs a warning if the certificate in use afterwards has expired or is otherwise invalid. That alone is
    /// not an error.
    ///
    /// # Errors
    ///
    /// Fails if there are no files or the new ones are unusable; the old certificates then stay in use. A
    /// working certificate is never replaced by one that is not currently valid, does not allow server
    /// authentication, or has lost its `gorums://node/<id>` URI, its intermediate CA, or all of its host
    /// names and IP addresses. This check does not use `identify`.
    pub fn reload(&self) -> Result<(), TlsError> {
        let Material { identity, client_ca } = self.setup()?.material();
        if !identity.has_files() && !client_ca.is_some_and(|ca| ca.is_file()) {
            return Err(TlsError::NoFiles);
        }
        self.setup()?.reload()
    }

    /// Replaces the certificate and key for new connections.
    ///
    /// # Errors
    ///
    /// Fails if the certificate or key cannot be loaded. The old ones then stay in use.
    pub fn replace_pem(&self, certificates: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<(), TlsError> {
        self.setup()?.change(|material| material.identity = Identity::bytes(certificates, key))
    }

    /// Replaces the client CA. If there was none, clients need a certificate from now on.
    ///
    /// # Errors
    ///
    /// Fails if the new CA is unusable. The old one then stays in use.
    pub fn replace_client_ca_pem(&self, ca: impl AsRef<[u8]>) -> Result<(), TlsError> {
        self.setup()?.change(|material| material.client_ca = Some(Source::bytes("client CA", ca)))
    }

    fn new(material: Material, identify: Option<Identify>) -> Result<Self, TlsError> {
        Ok(Self { mode: Mode::Certificates(Arc::new(Reloadable::new(material, build)?)), identify })
    }

    fn setup(&self) -> Result<&Reloadable<Material, ServerConfig>, TlsError> {
        let Mode::Certificates(setup) = &self.mode else { return Err(TlsError::NotFromCertificates) };
        Ok(setup)
    }

    /// Returns the server's own key and the pinned keys, if the server uses pinned keys.
    pub(crate) fn pins(&self) -> Option<(&PublicKey, &PinnedKeys)> {
        if let Mode::Pinned { own, keys, .. } = &self.mode { Some((own, keys)) } else { None }
    }

    /// Returns whether the server never asks its clients for a certificate.
    pub(crate) fn lacks_client_ca(&self) -> bool {
        self.setup().is_ok_and(|setup| setup.material().client_ca.is_none())
    }

    /// Returns the certificates that clients see, unless the server uses pinned keys or a rustls
    /// configuration.
    pub(super) fn certificates(&self) -> Option<PeerCertificates> {
        Some(shown(&self.setup().ok()?.chain()?.certificates))
    }

    fn with_client_ca(self, ca: Source) -> Result<Self, TlsError> {
        Self::new(Material { client_ca: Some(ca), ..self.setup()?.material() }, self.identify)
    }

    pub(crate) async fn accept(&self, io: BoxedIo) -> Result<Secured, Unsecured> {
        let acceptor = TlsAcceptor::from(match &self.mode {
            Mode::Certificates(setup) => setup.current(),
            Mode::Pinned { config, .. } | Mode::Rustls(config) => config.clone(),
        });
        let stream = acceptor.accept(io).into_fallible().await;
        let stream = stream.map_err(|(error, io)| Unsecured { error: failure(&error, &SERVER), io })?;

        let session = stream.get_ref().1;
        if session.alpn_protocol() != Some(ALPN) {
            return Err(Unsecured { error: wrong_protocol(&SERVER), io: Box::new(stream) });
        }

        let certificates = session.peer_certificates().map(shown);
        let certificates = certificates.map(|peer| match &self.identify {
            Some(identify) => peer.identified(identify(&peer)),
            None => peer,
        });

        Ok(Secured { io: activity::explained(stream, |error| explained(error, &SERVER)), certificates })
    }
}

fn build(material: &Material) -> Result<(ServerConfig, Option<Chain>), TlsError> {
    let verifier = match &material.client_ca {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(ca) => Arc::new(Trust::new(ca, Usage::Client, |roots| {
            WebPkiClientVerifier::builder_with_provider(roots, provider()).build()
        })?),
    };
    let (chain, own) = material.identity.load(Usage::Server)?;
    Ok((new_config(verifier, own), Some(chain)))
}

pub(super) fn new_config(verifier: Arc<dyn ClientCertVerifier>, own: Arc<SingleCertAndKey>) -> ServerConfig {
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(VERSIONS);
    restrict(builder.expect(NEEDS_TLS13).with_client_cert_verifier(verifier).with_cert_resolver(own))
}

/// Restricts `config` to HTTP/2 and disables session resumption. A resumed session skips the verifier, so it
/// could admit a certificate that is no longer trusted.
fn restrict(mut config: ServerConfig) -> ServerConfig {
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Arc::new(NoTickets);
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    config
}

/// A ticketer that neither issues nor accepts session tickets.
#[derive(Debug)]
struct NoTickets;

impl ProducesTickets for NoTickets {
    fn enabled(&self) -> bool {
        false
    }

    fn lifetime(&self) -> u32 {
        0
    }

    fn encrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn decrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

impl_debug! { ServerTls, |tls| setup = tls.setup().ok(), pins = tls.pins() }
