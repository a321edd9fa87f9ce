//! TLS with certificates from files.

mod files;
mod handshake;
mod renewal;
mod validity;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use gorums::{ClientTls, ConfigurationBuilder, NodeId, ServerBuilder, ServerTls, TlsError};
use tokio::sync::watch;

use self::files::{Contents, Files};
use self::renewal::Watcher;
use self::validity::Validity;
use crate::addresses::is_wildcard;

/// Command-line options for a process's TLS certificates.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct TlsOptions {
    /// Use TLS, and accept only nodes and clients whose certificate is signed by this CA (PEM).
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,

    /// This process's certificate (PEM). A node's certificate must contain the URI `gorums://node/<id>`.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,

    /// The certificate's private key (PEM).
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
}

impl TlsOptions {
    /// Returns the certificate files, or `None` if TLS is not enabled.
    ///
    /// # Errors
    ///
    /// Fails if a required TLS option is missing.
    pub fn tls(&self) -> Result<Option<Tls>, &'static str> {
        let identity = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
            (None, None) => None,
            _ => return Err("--tls-cert and --tls-key must be used together"),
        };

        match &self.tls_ca {
            Some(ca) => Ok(Some(Tls::new(ca.clone(), identity))),
            None if identity.is_some() => Err("TLS requires --tls-ca"),
            None => Ok(None),
        }
    }

    /// Like [`tls`](Self::tls), but for a node, which must have its own certificate.
    ///
    /// # Errors
    ///
    /// Fails if a required TLS option is missing.
    pub fn of_node(&self) -> Result<Option<Tls>, &'static str> {
        match self.tls()? {
            Some(Tls { identity: None, .. }) => {
                Err("a node with --tls-ca also requires --tls-cert and --tls-key")
            }
            tls => Ok(tls),
        }
    }
}

/// The paths of a process's TLS certificate files.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The CA that signs the certificates of all processes.
    ca: PathBuf,
    /// This process's certificate and private key. Servers reject clients without a certificate.
    identity: Option<(PathBuf, PathBuf)>,
    /// The shared certificates, if the files are [watched](Self::watch).
    in_use: Option<Arc<InUse>>,
}

impl Tls {
    /// Creates a `Tls` from the path of the CA certificate and, optionally, the paths of this process's
    /// certificate and key.
    pub fn new(ca: PathBuf, identity: Option<(PathBuf, PathBuf)>) -> Self {
        Self { ca, identity, in_use: None }
    }

    /// Loads a node's files, and reloads them when they change or the process receives SIGHUP. This applies
    /// to every server and configuration that is set up with the returned value. It has no effect on a `Tls`
    /// without a certificate.
    ///
    /// New files are adopted only if peers with the old files and peers with the new ones would both accept
    /// them as those of node `id` at `address`, and if they still trust the old certificate.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn watch_as(self, id: u32, address: Option<&str>) -> Result<Self, TlsError> {
        self.start_watcher(NodeId::new(id), address)
    }

    /// Like [`watch_as`](Self::watch_as), but for a process that does not know its id or address. A new
    /// certificate must keep the id and one of the host names of the certificate in use.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn watch(self) -> Result<Self, TlsError> {
        self.start_watcher(None, None)
    }

    /// Sets the address at which peers reach a [watched](Self::watch_as) node. A wildcard address is ignored.
    pub fn set_address(&self, address: &str) {
        if let Some(in_use) = self.in_use.as_ref().filter(|_| !is_wildcard(address)) {
            in_use.address.send_replace(Some(address.to_owned()));
        }
    }

    /// Returns the condition of this process's files, which follows reloads if they are watched.
    pub(crate) fn condition(&self) -> watch::Receiver<Condition> {
        if let Some(in_use) = &self.in_use {
            return in_use.condition.subscribe();
        }

        let condition = self.files().map(|files| Condition::of(&files.read()));
        watch::Sender::new(condition.unwrap_or_default()).subscribe()
    }

    fn start_watcher(mut self, id: Option<NodeId>, address: Option<&str>) -> Result<Self, TlsError> {
        let Some(files) = self.files() else { return Ok(self) };
        let watcher = Watcher::new(files, id)?;
        self.in_use = Some(watcher.in_use.clone());
        if let Some(address) = address {
            self.set_address(address);
        }

        watcher.spawn();
        Ok(self)
    }

    fn files(&self) -> Option<Files> {
        let (certificate, key) = self.identity.clone()?;
        Some(Files { ca: self.ca.clone(), certificate, key })
    }

    fn client(&self) -> Result<ClientTls, TlsError> {
        if let Some(in_use) = &self.in_use {
            return Ok(in_use.client.clone());
        }

        let tls = ClientTls::from_ca_file(&self.ca)?;
        match &self.identity {
            Some((certificate, key)) => tls.identity_files(certificate, key),
            None => Ok(tls),
        }
    }

    /// Makes a configuration connect over TLS.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    pub fn connect(&self, builder: ConfigurationBuilder) -> Result<ConfigurationBuilder, TlsError> {
        Ok(builder.tls(self.client()?))
    }

    /// Returns a function that makes configurations connect over TLS. If `tls` is `None`, the function leaves
    /// them unchanged.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    pub fn connector(
        tls: Option<&Self>,
    ) -> Result<impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + use<>, TlsError> {
        let tls = tls.map(Self::client).transpose()?;
        Ok(move |builder: ConfigurationBuilder| match &tls {
            Some(tls) => builder.tls(tls.clone()),
            None => builder,
        })
    }

    /// Makes a server accept only clients whose certificate is signed by the CA.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    pub fn accept(&self, builder: ServerBuilder) -> Result<ServerBuilder, TlsError> {
        if let Some(in_use) = &self.in_use {
            return Ok(builder.tls(in_use.server.clone()));
        }

        match &self.identity {
            Some((certificate, key)) => {
                let tls = ServerTls::from_files(certificate, key)?.client_ca_file(&self.ca)?;
                Ok(builder.tls(tls))
            }
            None => Ok(builder),
        }
    }

    /// Returns the command-line options that give another process the same certificates.
    pub fn arguments(&self) -> Vec<OsString> {
        let mut arguments = vec!["--tls-ca".into(), self.ca.clone().into()];
        if let Some((certificate, key)) = &self.identity {
            arguments.extend(["--tls-cert".into(), certificate.clone().into()]);
            arguments.extend(["--tls-key".into(), key.clone().into()]);
        }
        arguments
    }
}

/// The certificates that all of a node's connections use.
#[derive(Debug)]
struct InUse {
    server: ServerTls,
    client: ClientTls,
    /// The address at which peers reach the node, if it is known.
    address: watch::Sender<Option<String>>,
    condition: watch::Sender<Condition>,
}

impl InUse {
    fn new(contents: &Contents) -> Result<Self, TlsError> {
        let (server, client) = contents.settings()?;
        let condition = watch::Sender::new(Condition::of(contents));
        Ok(Self { server, client, address: watch::Sender::new(None), condition })
    }

    /// Uses `contents` for new connections.
    fn replace(&self, contents: &Contents) -> Result<(), TlsError> {
        let Contents { ca, certificate, key } = contents;
        self.server.replace_client_ca_pem(ca)?;
        self.server.replace_pem(certificate, key)?;
        self.client.replace_ca_pem(ca)?;
        self.client.replace_identity_pem(certificate, key)?;

        self.condition.send_replace(Condition::of(contents));
        Ok(())
    }
}

/// What a node reports about its TLS files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition {
    pub(crate) validity: Option<Validity>,
    /// Why peers would reject the files in use.
    pub(crate) flaw: Option<String>,
    /// Why the files on disk have not replaced those in use.
    pub(crate) rejection: Option<String>,
}

impl Condition {
    fn of(contents: &Contents) -> Self {
        Self { validity: Validity::of(contents), flaw: None, rejection: None }
    }
}
