//! TLS with certificates from files.

mod files;
mod handshake;
mod renewal;
mod validity;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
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
    /// The shared certificates, if the files are [watched](Self::watch_as).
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
    /// them as those of node `id` at its listed `address` and at its [saved one](Self::follow_saved_address),
    /// and if they still trust the old certificate.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn watch_as(mut self, id: u32, address: Option<&str>) -> Result<Self, TlsError> {
        let Some(files) = self.files() else { return Ok(self) };
        let watcher = Watcher::new(files, NodeId::new(id))?;
        watcher.in_use.update_addresses(|addresses| addresses.listed = address.map(str::to_owned));
        self.in_use = Some(watcher.in_use.clone());

        watcher.spawn();
        Ok(self)
    }

    /// Also checks the files of a [watched](Self::watch_as) node against the address that its cluster has
    /// saved for it, which is the latest item of `addresses`.
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn follow_saved_address(&self, addresses: impl Stream<Item = Option<String>> + Send + 'static) {
        let Some(in_use) = self.in_use.clone() else { return };
        tokio::spawn(crate::boxed(async move {
            let mut addresses = pin!(addresses);
            while let Some(address) = addresses.next().await {
                in_use.update_addresses(|addresses| addresses.saved = address);
            }
        }));
    }

    /// Returns the condition of this process's files, which follows reloads if they are watched.
    pub(crate) fn condition(&self) -> watch::Receiver<Condition> {
        if let Some(in_use) = &self.in_use {
            return in_use.condition.subscribe();
        }

        let condition = self.files().map(|files| Condition::of(&files.read()));
        watch::Sender::new(condition.unwrap_or_default()).subscribe()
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
    addresses: watch::Sender<Addresses>,
    condition: watch::Sender<Condition>,
}

impl InUse {
    fn new(contents: &Contents) -> Result<Self, TlsError> {
        let (server, client) = contents.settings()?;
        // Otherwise, any holder of a client certificate could answer in a peer's place.
        let client = client.require_node_id();

        let condition = watch::Sender::new(Condition { needs_check: true, ..Condition::of(contents) });
        Ok(Self { server, client, addresses: watch::Sender::default(), condition })
    }

    /// Changes the addresses. If the certificate has to cover different ones as a result, the files in use
    /// need another check.
    fn update_addresses(&self, change: impl FnOnce(&mut Addresses)) {
        let before = self.dialled_addresses();
        self.addresses.send_modify(change);

        if self.dialled_addresses() != before {
            self.condition.send_modify(|condition| condition.needs_check = true);
        }
    }

    /// Returns the addresses that the certificate must cover. Nobody dials a wildcard, so it is left out.
    fn dialled_addresses(&self) -> BTreeSet<String> {
        let Addresses { listed, saved } = self.addresses.borrow().clone();
        [listed, saved].into_iter().flatten().filter(|address| !is_wildcard(address)).collect()
    }

    /// Uses `contents` for new connections.
    fn replace(&self, contents: &Contents) -> Result<(), TlsError> {
        let Contents { ca, certificate, key } = contents;
        self.server.replace_client_ca_pem(ca)?;
        self.server.replace_pem(certificate, key)?;
        self.client.replace_ca_pem(ca)?;
        self.client.replace_identity_pem(certificate, key)?;

        self.condition.send_modify(|condition| {
            *condition = Condition { needs_check: condition.needs_check, ..Condition::of(contents) };
        });
        Ok(())
    }
}

/// The addresses at which others reach a node, as far as it knows them.
#[derive(Clone, Debug, Default)]
struct Addresses {
    /// The address in the node's options. Clients with the same list dial it.
    listed: Option<String>,
    /// The address in the cluster's membership. Peers dial it.
    saved: Option<String>,
}

/// What a node reports about its TLS files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition {
    pub(crate) validity: Option<Validity>,
    /// Why peers would reject the files in use.
    pub(crate) flaw: Option<String>,
    /// Whether `flaw` is out of date, because the node has just started or its addresses have changed.
    pub(crate) needs_check: bool,
    /// Why the files on disk have not replaced those in use.
    pub(crate) rejection: Option<String>,
}

impl Condition {
    fn of(contents: &Contents) -> Self {
        Self { validity: Validity::of(contents), ..Self::default() }
    }
}
