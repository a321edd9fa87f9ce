//! The certificates that the user trusts. rustls would let each of them sign others, even one that says it is no CA.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::VerifierBuilderError;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

use crate::transport::tls::material::Source;
use crate::transport::tls::{TlsError, der};

/// Verifiers under which a certificate that is no CA vouches only for itself.
#[derive(Debug)]
pub(super) struct Trust<V: ?Sized> {
    /// The trusted certificates that are no CAs.
    leaves: Vec<CertificateDer<'static>>,
    /// Has all trusted certificates as its roots, and verifies only the `leaves`.
    pub(super) all: Arc<V>,
    /// Has the CAs as its roots, if there are any, and verifies all other certificates.
    authorities: Option<Arc<V>>,
}

impl<V: ?Sized> Trust<V> {
    pub(super) fn new(
        source: &Source,
        build: impl Fn(Arc<RootCertStore>) -> Result<Arc<V>, VerifierBuilderError>,
    ) -> Result<Self, TlsError> {
        let bad = |reason| TlsError::BadCertificate { from: source.to_string(), reason };
        let verifier = |certificates: &[CertificateDer<'static>]| {
            let mut roots = RootCertStore::empty();
            for certificate in certificates {
                roots.add(certificate.clone()).map_err(|error| bad(error.to_string()))?;
            }
            build(Arc::new(roots)).map_err(|error| bad(error.to_string()))
        };
        let certificates = source.certificates()?;
        let all = verifier(&certificates)?;
        let (authorities, leaves): (Vec<_>, _) = certificates.into_iter().partition(|der| der::is_ca(der));
        let authorities = (!authorities.is_empty()).then(|| verifier(&authorities)).transpose()?;
        Ok(Self { leaves, all, authorities })
    }

    pub(super) fn verifier_for(&self, end_entity: &CertificateDer<'_>) -> Result<&V, Error> {
        if self.leaves.iter().any(|leaf| leaf == end_entity) {
            return Ok(&self.all);
        }
        self.authorities.as_deref().ok_or(CertificateError::UnknownIssuer.into())
    }
}

impl ClientCertVerifier for Trust<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.all.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier_for(end_entity)?.verify_client_cert(end_entity, intermediates, now)
    }

    verify_signatures!();
}
