//! A throwaway CA, and one certificate for all servers and clients.

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde::{Deserialize, Serialize};

/// The certificates and private key, in PEM format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Certificates {
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl Certificates {
    /// Generates a CA and a certificate for the loopback address.
    pub(crate) fn new() -> Result<Self> {
        let ca_key = KeyPair::generate()?;
        let key = KeyPair::generate()?;

        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "gorums-bench");
        let ca = params.self_signed(&ca_key)?.pem();

        let leaf = CertificateParams::new(["127.0.0.1".to_owned()])?;
        let certificate = leaf.signed_by(&key, &Issuer::new(params, ca_key))?.pem();
        Ok(Self { ca, certificate, key: key.serialize_pem() })
    }
}
