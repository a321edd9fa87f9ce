//! Client-side TLS.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore};

use crate::id::NodeId;
use crate::transport::activity;
use crate::transport::security::Secured;
use crate::transport::tls::explain::{CLIENT, explained, failure, wrong_protocol};
use crate::transport::tls::material::{Chain, Identity, Source, Usage};
use crate::transport::tls::policy::NamePolicy;
use crate::transport::tls::reload::Reloadable;
use crate::transport::tls::trust::Trust;
use crate::transport::tls::verify::NodeVerifier;
use crate::transport::tls::{
    ALPN, Identify, NEEDS_TLS13, PinnedKeys, PrivateKey, ServerTls, TlsError, VERSIONS, provider, shown,
};
use crate::transport::{BoxedIo, PeerCertificates, TransportError, unix};

/// A client's TLS settings: which servers it trusts, and its own certificate.
///
/// A server's certificate must be issued by the given CA. By default, it must also be valid for the host in
/// the node's address or for the [name](Self::server_name) you set. If its subject alternative names include
/// `gorums://node/<id>` URIs, one must match the node being dialled. For other naming schemes, such as SPIFFE
/// IDs, see [`identify`](Self::identify).
///
/// Clones share their certificates. If you [reload](Self::reload) or replace them through one clone, all
/// clones use them for new connections, even in existing configurations.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use gorums::{ClientTls, Configuration};
///
/// let tls = ClientTls::from_ca_file("ca.pem")?.identity_files("node.pem", "node.key")?;
/// let configuration = Configuration::builder().nodes(["10.0.0.1:8080"]).tls(tls).connect_lazy()?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct ClientTls {
    mode: Mode,
    server_name: Option<ServerName<'static>>,
    names: NamePolicy,
}

#[derive(Clone)]
enum Mode {
    Certificates(Arc<Reloadable<Material, Setup>>),
    Pinned { own: Option<PrivateKey>, keys: PinnedKeys },
    Rustls(Arc<ClientConfig>, Identify),
}

#[derive(Clone, Debug)]
struct Material {
    ca: Source,
    identity: Option<Identity>,
}

#[derive(Clone)]
struct Setup {
    config: ClientConfig,
    trust: Arc<Trust<RootCertStore>>,
}

impl ClientTls {
    /// Trusts server certificates issued by any CA in the given PEM. The operating system's CAs are not
    /// trusted. A non-CA certificate vouches only for itself. If the PEM also contains revocation lists, the
    /// certificates on them are rejected.
    pub fn from_ca_pem(ca: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::new(Material { ca: Source::bytes("CA", ca), identity: None })
    }

    /// Like [`from_ca_pem`](Self::from_ca_pem), but reads a file using blocking I/O.
    pub fn from_ca_file(ca: impl AsRef<Path>) -> Result<Self, TlsError> {
        Self::new(Material { ca: Source::file(ca), identity: None })
    }

    /// Authenticates with `own`, and accepts a server only if it has the key pinned for its node id, at any
    /// address.
    pub fn pinned(own: &PrivateKey, keys: &PinnedKeys) -> Self {
        Self::with_mode(Mode::Pinned { own: Some(own.clone()), keys: keys.clone() })
    }

    /// Like [`pinned`](Self::pinned), but for a client without a key. The servers must
    /// [allow anonymous clients](crate::ServerBuilder::allow_anonymous_clients).
    pub fn pinned_anonymous(keys: &PinnedKeys) -> Self {
        Self::with_mode(Mode::Pinned { own: None, keys: keys.clone() })
    }

    /// Uses a custom rustls 0.23 configuration, with ALPN set to `h2`. After the handshake, `identify` must
    /// return the node that was dialled. It should rely only on those parts of a certificate that your
    /// verifier has checked.
    ///
    /// Session resumption, tickets and early data are turned off, so that your verifier checks every
    /// connection.
    pub fn from_rustls(
        config: ClientConfig,
        identify: impl Fn(&PeerCertificates) -> Option<NodeId> + Send + Sync + 'static,
    ) -> Self {
        Self::with_mode(Mode::Rustls(Arc::new(restrict(config)), Arc::new(identify)))
    }

    /// Sets the PEM certificate chain and key for servers that require mutual TLS. The client's certificate
    /// comes first, followed by any intermediates.
    pub fn identity_pem(
        self,
        certificates: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, TlsError> {
        self.with_identity(Identity::bytes(certificates, key))
    }

    /// Like [`identity_pem`](Self::identity_pem), but reads files.
    pub fn identity_files(
        self,
        certificates: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        self.with_identity(Identity::files(certificates, key))
    }

    /// Sets the DNS name or IP address to verify every server's certificate against, instead of the host in
    /// its address.
    ///
    /// Certificates then do not depend on where nodes run. With [`require_node_id`](Self::require_node_id),
    /// they still tell the nodes apart.
    pub fn server_name(mut self, name: impl AsRef<str>) -> Result<Self, TlsError> {
        let name = name.as_ref();
        self.server_name = Some(parse_name(name)?);
        Ok(self)
    }

    /// Requires a server's certificate to name the dialled node with a `gorums://node/<id>` URI or through
    /// `identify`. A member of a [`System`](crate::System) requires this by default. Other clients also
    /// accept certificates without a node id.
    #[must_use]
    pub fn require_node_id(mut self) -> Self {
        self.names.require_node_id = true;
        self
    }

    /// Sets a function that maps a server's verified certificate to its node id, replacing the
    /// `gorums://node/<id>` URI.
    ///
    /// The handshake fails unless the function returns the node that was dialled, so this implies
    /// [`require_node_id`](Self::require_node_id). The hostname is still checked, unless you also call
    /// [`skip_hostname_check`](Self::skip_hostname_check). To check ids in both directions, pass the same
    /// function to [`ServerTls::identify`](crate::ServerTls::identify).
    ///
    /// The function runs once per connection, and should not block. It replaces the one given to
    /// [`from_rustls`](Self::from_rustls), and is not used with pinned keys.
    ///
    /// ```no_run
    /// use gorums::{ClientTls, NodeId, PeerCertificates};
    ///
    /// fn node_id(peer: &PeerCertificates) -> Option<NodeId> {
    ///     match peer.uris().collect::<Vec<_>>()[..] {
    ///         ["spiffe://example.org/storage/east"] => NodeId::new(1),
    ///         ["spiffe://example.org/storage/west"] => NodeId::new(2),
    ///         _ => None,
    ///     }
    /// }
    ///
    /// let tls = ClientTls::from_ca_file("bundle.pem")?.identify(node_id).skip_hostname_check();
    /// # Ok::<(), gorums::TlsError>(())
    /// ```
    #[must_use]
    pub fn identify(
        mut self,
        identify: impl Fn(&PeerCertificates) -> Option<NodeId> + Send + Sync + 'static,
    ) -> Self {
        self.names.identify = Some(Arc::new(identify));
        self
    }

    /// Authenticates servers by their node ids alone, so that their certificates need no DNS name or IP
    /// address.
    ///
    /// The certificate must then name the node that was dialled, either by its `gorums://node/<id>` URI or
    /// through [`identify`](Self::identify). Its chain, validity period and extended key usage are still
    /// verified. A [`server_name`](Self::server_name) is sent to the server, but not checked.
    ///
    /// A `gorums://node/<id>` URI does not name a cluster. If several clusters share a CA, use `identify`
    /// with names that do.
    ///
    /// This has no effect with pinned keys, which ignore hostnames anyway, or with
    /// [`from_rustls`](Self::from_rustls), where your verifier decides.
    #[must_use]
    pub fn skip_hostname_check(mut self) -> Self {
        self.names.skip_hostname_check = true;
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
    /// working certificate is never replaced by one that is not currently valid, does not allow client
    /// authentication, or has lost its `gorums://node/<id>` URI or intermediate CA. This check does not use
    /// `identify`.
    pub fn reload(&self) -> Result<(), TlsError> {
        let Material { ca, identity } = self.setup()?.material();
        if !ca.is_file() && !identity.is_some_and(|identity| identity.has_files()) {
            return Err(TlsError::NoFiles);
        }
        self.setup()?.reload()
    }

    /// Replaces the CA for new connections.
    ///
    /// # Errors
    ///
    /// Fails if the new CA is unusable. The old one then stays in use.
    pub fn replace_ca_pem(&self, ca: impl AsRef<[u8]>) -> Result<(), TlsError> {
        self.setup()?.change(|material| material.ca = Source::bytes("CA", ca))
    }

    /// Replaces the client certificate and key for new connections.
    ///
    /// # Errors
    ///
    /// Fails if the certificate or key cannot be loaded. The old ones then stay in use.
    pub fn replace_identity_pem(
        &self,
        certificates: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<(), TlsError> {
        self.setup()?.change(|material| material.identity = Some(Identity::bytes(certificates, key)))
    }

    fn new(material: Material) -> Result<Self, TlsError> {
        Ok(Self::with_mode(Mode::Certificates(Arc::new(Reloadable::new(material, build)?))))
    }

    fn with_mode(mode: Mode) -> Self {
        Self { mode, server_name: None, names: NamePolicy::default() }
    }

    fn setup(&self) -> Result<&Reloadable<Material, Setup>, TlsError> {
        let Mode::Certificates(setup) = &self.mode else { return Err(TlsError::NotFromCertificates) };
        Ok(setup)
    }

    pub(crate) fn pins(&self) -> Option<&PinnedKeys> {
        if let Mode::Pinned { keys, .. } = &self.mode { Some(keys) } else { None }
    }

    /// Makes every dialled server prove its node id, because it can call a member back as that node.
    pub(crate) fn dial_as_member(&mut self) {
        self.names.is_member = true;
    }

    /// Returns whether these settings find no node id in the certificate of `server`.
    pub(crate) fn finds_no_id_in(&self, server: &ServerTls) -> bool {
        let reads_uris = matches!(self.mode, Mode::Certificates(_)) && self.names.identify.is_none();
        reads_uris && server.certificates().is_some_and(|certificates| !certificates.names_a_node())
    }

    fn config(&self, node: NodeId) -> Arc<ClientConfig> {
        match &self.mode {
            Mode::Certificates(setup) => {
                let Setup { mut config, trust } = Arc::unwrap_or_clone(setup.current());
                let verifier = NodeVerifier::Certificate { node, trust, names: self.names.clone() };
                config.dangerous().set_certificate_verifier(Arc::new(verifier));
                Arc::new(config)
            }
            Mode::Pinned { own, keys } => {
                let verifier = Arc::new(NodeVerifier::Key { node, keys: keys.clone() });
                let own = own.as_ref().map(|own| own.resolver.clone());
                Arc::new(new_config(verifier, own).expect(NEEDS_TLS13))
            }
            Mode::Rustls(config, _) => config.clone(),
        }
    }

    fn with_identity(self, identity: Identity) -> Result<Self, TlsError> {
        let material = Material { identity: Some(identity), ..self.setup()?.material() };
        Ok(Self { mode: Self::new(material)?.mode, ..self })
    }

    pub(crate) async fn connect(
        &self,
        io: BoxedIo,
        address: &str,
        node: NodeId,
    ) -> Result<Secured, TransportError> {
        let name = self.server_name.clone().map_or_else(|| parse_name(host(address)), Ok);
        let name = match (name, &self.mode) {
            (Ok(name), _) => name,
            // The name is not checked in these modes. Use an IP address as a placeholder, for which rustls
            // sends no SNI.
            (Err(_), Mode::Pinned { .. }) => Ipv4Addr::UNSPECIFIED.into(),
            (Err(_), Mode::Certificates(_)) if self.names.skip_hostname_check => Ipv4Addr::UNSPECIFIED.into(),
            (Err(error), _) => return Err(error.into()),
        };

        let stream = TlsConnector::from(self.config(node)).connect(name, io).await;
        let stream = stream.map_err(|error| failure(&error, &CLIENT))?;
        let session = stream.get_ref().1;
        if session.alpn_protocol() != Some(ALPN) {
            return Err(wrong_protocol(&CLIENT));
        }

        let peer = shown(session.peer_certificates().unwrap_or_default());
        let certificates = Some(match &self.mode {
            // The verifier has already checked that `identify` returns this node.
            Mode::Certificates(_) if self.names.identify.is_some() => peer.identified(Some(node)),
            Mode::Certificates(_) => peer,
            Mode::Pinned { .. } => peer.pinned(Some(node)),
            Mode::Rustls(_, identify) => match self.names.identify.as_ref().unwrap_or(identify)(&peer) {
                found if found == Some(node) => peer.identified(found),
                found => return Err(TransportError::WrongNode { expected: node, found }),
            },
        });

        Ok(Secured { io: activity::explained(stream, |error| explained(error, &CLIENT)), certificates })
    }
}

impl_debug! {
    ClientTls, |tls| setup = tls.setup().ok(), pins = tls.pins(), server_name = tls.server_name,
    names = tls.names
}

fn build(material: &Material) -> Result<(Setup, Option<Chain>), TlsError> {
    let Material { ca, identity } = material;
    let trust = Arc::new(Trust::new(ca, Usage::Server, Ok)?);
    let (chain, own) = identity.as_ref().map(|identity| identity.load(Usage::Client)).transpose()?.unzip();

    let bad = |reason| TlsError::BadCertificate { from: ca.to_string(), reason };
    // This verifier is a placeholder. Each connection replaces it with one for the node being dialled.
    let verifier = WebPkiServerVerifier::builder_with_provider(trust.all.clone(), provider()).build();
    let verifier = verifier.map_err(|error| bad(error.to_string()))?;
    let config = new_config(verifier, own).map_err(|error| bad(error.to_string()))?;
    Ok((Setup { config, trust }, chain))
}

fn new_config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<Arc<SingleCertAndKey>>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(VERSIONS)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    Ok(restrict(match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    }))
}

/// Restricts `config` to HTTP/2 and disables session resumption.
fn restrict(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config
}

fn parse_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned()).map_err(|_| TlsError::ServerName { name: name.to_owned() })
}

/// Returns the host part of a `host:port` address, without an IPv6 zone, which no certificate contains.
fn host(address: &str) -> &str {
    if unix::is_address(address) {
        return unix::HOST;
    }

    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_server_name_from_address() {
        for (address, expected) in [
            ("10.0.0.1:80", "10.0.0.1"),
            ("[::1]:80", "::1"),
            ("[::1%lo]:80", "::1"),
            ("node.example.org:1", "node.example.org"),
            ("unix:///run/node.sock", "localhost"),
        ] {
            assert_eq!(host(address), expected);
            assert!(parse_name(host(address)).is_ok(), "{address}");
        }

        for bad in ["", "a b", "host:80", "-"] {
            assert!(matches!(parse_name(bad), Err(TlsError::ServerName { .. })), "{bad:?}");
        }
    }
}
