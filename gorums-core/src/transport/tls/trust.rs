//! The certificates that the user trusts. rustls would let each of them sign others, even one that says it is no CA.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::VerifierBuilderError;
use tokio_rustls::rustls::{CertificateError, Error, OtherError, RootCertStore};

use crate::transport::tls::material::Source;
use crate::transport::tls::{TlsError, der, remedy};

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
                roots.add(certificate.clone()).map_err(|error| match error {
                    Error::InvalidCertificate(error) => bad(remedy::for_certificate(&error)),
                    error => bad(error.to_string()),
                })?;
            }
            build(Arc::new(roots)).map_err(|error| bad(error.to_string()))
        };
        let certificates = source.certificates()?;
        let all = verifier(&certificates)?;
        let (authorities, leaves): (Vec<_>, _) = certificates.into_iter().partition(|der| der::is_ca(der));
        let authorities = (!authorities.is_empty()).then(|| verifier(&authorities)).transpose()?;
        Ok(Self { leaves, all, authorities })
    }

    /// Runs `check` with the verifier that is responsible for a certificate.
    pub(super) fn verify<T>(
        &self,
        end_entity: &CertificateDer<'_>,
        check: impl Fn(&V) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.leaves.iter().any(|leaf| leaf == end_entity) {
            return check(&self.all);
        }
        let verified =
            self.authorities.as_deref().map_or(Err(CertificateError::UnknownIssuer.into()), &check);
        if verified.is_err() && !self.leaves.is_empty() && check(&self.all).is_ok() {
            // The user has listed the issuer, so "unknown issuer" would hide the cause.
            return Err(
                CertificateError::Other(OtherError(Arc::new(webpki::Error::EndEntityUsedAsCa))).into()
            );
        }
        verified
    }
}
