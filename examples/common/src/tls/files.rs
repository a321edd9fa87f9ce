//! A node's TLS files, and their contents.

use std::fs;
use std::path::PathBuf;

use gorums::{ClientTls, ServerTls, TlsError};

/// The paths of a node's TLS files.
pub(super) struct Files {
    pub(super) ca: PathBuf,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

impl Files {
    /// Reads the files. An unreadable file counts as empty, and [`parse`](Self::parse) explains it.
    pub(super) fn read(&self) -> Contents {
        let read = |path| fs::read(path).unwrap_or_default();
        Contents { ca: read(&self.ca), certificate: read(&self.certificate), key: read(&self.key) }
    }

    /// Lets the library read the files, so that its errors and warnings name them.
    pub(super) fn parse(&self) -> Result<ServerTls, TlsError> {
        ClientTls::from_ca_file(&self.ca)?;
        ServerTls::from_files(&self.certificate, &self.key)
    }
}

/// The contents of the [`Files`]. Unlike modification times, they reveal every change, including a swapped
/// symbolic link.
#[derive(Clone, PartialEq)]
pub(super) struct Contents {
    pub(super) ca: Vec<u8>,
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
}

impl Contents {
    pub(super) fn settings(&self) -> Result<(ServerTls, ClientTls), TlsError> {
        let server = ServerTls::from_pem(&self.certificate, &self.key)?.client_ca_pem(&self.ca)?;
        let client = ClientTls::from_ca_pem(&self.ca)?.identity_pem(&self.certificate, &self.key)?;
        Ok((server, client))
    }
}
