//! The certificates that the user trusts. By itself, rustls would let any of them sign other certificates,
//! even one that is not a CA.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::VerifierBuilderError;
use tokio_rustls::rustls::{CertificateError, Error, OtherError, RootCertStore};

use crate::transport::tls::material::Source;
use crate::transport::tls::{TlsError, advice, der};

/// A pair of verifiers. Together, they accept a trusted non-CA certificate itself, but no certificate that it
/// has signed.
#[derive(Debug)]
pub(super) struct Trust<V: ?Sized> {
    /// The trusted certificates that are not CAs.
    leaves: Vec<CertificateDer<'static>>,
    /// The verifier for the `leaves`. Its roots are all the trusted certificates.
    pub(super) all: Arc<V>,
    /// The verifier for all other certificates. Its roots are the trusted CAs, if there are any.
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
                    Error::InvalidCertificate(error) => bad(advice::for_certificate(&error)),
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

    /// Runs `check` with the appropriate verifier for `end_entity`.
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
            // The issuer is trusted but is not a CA, so an "unknown issuer" error would be misleading.
            return Err(
                CertificateError::Other(OtherError(Arc::new(webpki::Error::EndEntityUsedAsCa))).into()
            );
        }
        verified
    }
}
