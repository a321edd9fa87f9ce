//! The certificates that the user trusts. By itself, rustls would let any of them sign other certificates,
//! even one that is not a CA.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use tokio_rustls::rustls::server::VerifierBuilderError;
use tokio_rustls::rustls::{CertificateError, Error, OtherError, RootCertStore};

use crate::transport::tls::material::{Source, Usage};
use crate::transport::tls::revocation_lists::RevocationLists;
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
    /// The roots of `authorities`.
    anchors: Vec<TrustAnchor<'static>>,
    revocation_lists: RevocationLists,
    /// The role of the peers whose certificates are verified.
    usage: Usage,
}

impl<V: ?Sized> Trust<V> {
    pub(super) fn new(
        source: &Source,
        usage: Usage,
        build: impl Fn(Arc<RootCertStore>) -> Result<Arc<V>, VerifierBuilderError>,
    ) -> Result<Self, TlsError> {
        let bad = |reason| TlsError::BadCertificate { from: source.to_string(), reason };
        let roots = |certificates: &[CertificateDer<'static>]| {
            let mut roots = RootCertStore::empty();
            for certificate in certificates {
                roots.add(certificate.clone()).map_err(|error| match error {
                    Error::InvalidCertificate(error) => bad(advice::for_certificate(&error)),
                    error => bad(error.to_string()),
                })?;
            }
            Ok::<_, TlsError>(roots)
        };
        let verifier = |roots| build(Arc::new(roots)).map_err(|error| bad(error.to_string()));

        let contents = source.contents()?;
        let mut certificates = contents.required_certificates()?;
        let revocation_lists = RevocationLists::new(&contents, &certificates)?;
        revocation_lists.remove_revoked(&mut certificates);
        if certificates.is_empty() {
            let reason = "it revokes every certificate in that file; add a CA that is still valid".to_owned();
            return Err(TlsError::BadRevocationList { from: contents.from, reason });
        }

        let all = verifier(roots(&certificates)?)?;
        let (authorities, leaves): (Vec<_>, _) = certificates.into_iter().partition(|der| der::is_ca(der));
        let authorities = roots(&authorities)?;
        let anchors = authorities.roots.clone();
        let authorities = (!authorities.is_empty()).then(|| verifier(authorities)).transpose()?;
        Ok(Self { leaves, all, authorities, anchors, revocation_lists, usage })
    }

    /// Runs `check` with the appropriate verifier for `end_entity`, and then checks the revocation lists.
    pub(super) fn verify<T>(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        check: impl Fn(&V) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let verified = self.verify_chain(end_entity, check)?;
        self.revocation_lists.check(end_entity, intermediates, &self.anchors, self.usage, now)?;
        Ok(verified)
    }

    fn verify_chain<T>(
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
