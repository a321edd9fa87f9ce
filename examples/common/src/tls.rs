//! TLS with certificates from files.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use gorums::{ClientTls, ConfigurationBuilder, ServerBuilder, ServerTls, TlsError};

/// The certificates of a process, as options of its command line.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct TlsOptions {
    /// Use TLS, and accept only nodes and clients with a certificate of this CA (PEM).
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,

    /// The certificate of this process (PEM); that of a node must contain the URI `gorums://node/<id>`.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,

    /// The private key of the certificate (PEM).
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
}

impl TlsOptions {
    /// The certificates, or `None` without TLS.
    ///
    /// # Errors
    ///
    /// An option is missing.
    pub fn tls(&self) -> Result<Option<Tls>, &'static str> {
        let identity = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Some((certificate.clone(), key.clone())),
            (None, None) => None,
            _ => return Err("--tls-cert and --tls-key need each other"),
        };
        match &self.tls_ca {
            Some(ca) => Ok(Some(Tls { ca: ca.clone(), identity })),
            None if identity.is_some() => Err("TLS needs --tls-ca"),
            None => Ok(None),
        }
    }

    /// The certificates of a node, which needs one of its own; `None` without TLS.
    ///
    /// # Errors
    ///
    /// An option is missing.
    pub fn of_node(&self) -> Result<Option<Tls>, &'static str> {
        match self.tls()? {
            Some(Tls { identity: None, .. }) => {
                Err("a node with --tls-ca needs --tls-cert and --tls-key too")
            }
            tls => Ok(tls),
        }
    }
}

/// The certificates of a process.
#[derive(Clone, Debug)]
pub struct Tls {
    /// The CA that signs the certificates of all processes.
    ca: PathBuf,
    /// The certificate of this process and its key. Servers reject clients without one.
    identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// The file of the CA, and those of this process: its certificate and its key.
    pub fn new(ca: PathBuf, identity: Option<(PathBuf, PathBuf)>) -> Self {
        Self { ca, identity }
    }

    /// The file with the certificate of this process.
    pub(crate) fn certificate(&self) -> Option<&Path> {
        self.identity.as_ref().map(|(certificate, _)| certificate.as_path())
    }

    fn client(&self) -> Result<ClientTls, TlsError> {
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

    /// Returns a function that makes configurations connect over TLS, or leaves them as they are without `tls`.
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

    /// Makes a server accept only clients with a certificate of the CA.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is invalid.
    pub fn accept(&self, builder: ServerBuilder) -> Result<ServerBuilder, TlsError> {
        match &self.identity {
            Some((certificate, key)) => {
                Ok(builder.tls(ServerTls::from_files(certificate, key)?.client_ca_file(&self.ca)?))
            }
            None => Ok(builder),
        }
    }

    /// The options that give another process the same certificates.
    pub fn arguments(&self) -> Vec<OsString> {
        let mut arguments = vec!["--tls-ca".into(), self.ca.clone().into()];
        if let Some((certificate, key)) = &self.identity {
            arguments.extend(["--tls-cert".into(), certificate.clone().into()]);
            arguments.extend(["--tls-key".into(), key.clone().into()]);
        }
        arguments
    }
}
