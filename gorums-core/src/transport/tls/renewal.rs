//! Checks whether a certificate loaded from a file can safely replace the one in use.
//!
//! This end does not know which CAs its peers trust, so it only checks properties that do not depend on the
//! CA.

use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

use crate::error::Advice;
use crate::transport::tls::material::{Chain, Usage};
use crate::transport::tls::{TlsError, advice, provider, shown};

impl Chain {
    /// Fails if `old` is still valid and this chain cannot replace it.
    pub(super) fn check_can_replace(&self, old: &Self) -> Result<(), TlsError> {
        // Only check chains that come from files, because a file may be half-written or meant for another
        // node. A chain passed as bytes was chosen deliberately by the application.
        if !self.from.is_file() {
            return Ok(());
        }

        let now = UnixTime::now();
        let Ok(old_leaf) = old.verify(now) else { return Ok(()) };
        let bad = |reason| TlsError::BadCertificate { from: self.from.to_string(), reason };
        let leaf = self.verify(now).map_err(bad)?;

        let Some(lost) = self.lost(&leaf, old, &old_leaf) else { return Ok(()) };
        let advice = Advice::ChangeCode(match self.usage {
            Usage::Server => {
                "if that is intended, restart the process, or pass the new certificate to `replace_pem`"
            }
            Usage::Client => {
                "if that is intended, restart the process, or pass the new certificate to \
                 `replace_identity_pem`"
            }
        });
        Err(bad(format!("unlike the certificate in use, it {lost}{}", advice.after("; "))))
    }

    /// Warns if this chain is invalid, typically because it has expired. Open connections keep working, which
    /// hides the problem.
    pub(super) fn warn_if_invalid(&self) {
        if let Err(reason) = self.verify(UnixTime::now()) {
            tracing::warn!(
                from = %self.from,
                reason,
                "the certificate in use is not valid, so peers may reject new connections; renew it and load it again"
            );
        }
    }

    /// Returns the leaf certificate, or the reason why every peer would reject it.
    fn verify(&self, now: UnixTime) -> Result<EndEntityCert<'_>, String> {
        let leaf = EndEntityCert::try_from(&self.certificates[0]).map_err(|error| explain("it", &error))?;
        let algorithms = provider().signature_verification_algorithms.all;
        let usage =
            if self.usage == Usage::Server { KeyUsage::server_auth() } else { KeyUsage::client_auth() };

        let verify = |anchors: &[TrustAnchor<'_>], issuers: &[CertificateDer<'_>]| match leaf
            .verify_for_usage(algorithms, anchors, issuers, now, usage, None, None)
        {
            Ok(_) | Err(Error::UnknownIssuer) => Ok(()),
            Err(error) => Err(error),
        };
        verify(&[], &[]).map_err(|error| explain("it", &error))?;

        // One valid issuer is enough, and peers may not need the rest of the chain.
        let by_issuer = self.issuers(&leaf).map(|issuer| {
            verify(&[], std::slice::from_ref(issuer))?;
            verify(&[webpki::anchor_from_trusted_cert(issuer)?], &[])
        });
        by_issuer.reduce(Result::or).transpose().map_err(|error| explain("its intermediate CA", &error))?;

        Ok(leaf)
    }

    /// Returns the intermediate CAs whose subject matches the issuer of `leaf`.
    fn issuers(&self, leaf: &EndEntityCert<'_>) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.certificates[1..].iter().filter(|&ca| {
            EndEntityCert::try_from(ca)
                .is_ok_and(|ca| ca.subject() == leaf.issuer() && ca.subject() != ca.issuer())
        })
    }

    /// Describes anything that peers rely on in `old` and that this chain lacks.
    fn lost(&self, leaf: &EndEntityCert<'_>, old: &Self, old_leaf: &EndEntityCert<'_>) -> Option<String> {
        let [names, old_names] = [self, old].map(|chain| shown(&chain.certificates));
        if old.issuers(leaf).next().is_some() && self.issuers(leaf).next().is_none() {
            Some("is missing its intermediate CA (is the file complete?)".to_owned())
        } else if let [node, ..] = old_names.node_ids()
            && !old_names.node_ids().iter().any(|id| names.node_ids().contains(id))
        {
            Some(format!("does not name gorums://node/{node}"))
        } else if self.usage == Usage::Server && !share_a_host(leaf, old_leaf) {
            Some(format!("is not valid for any of {}", hosts(old_leaf).join(", ")))
        } else {
            None
        }
    }
}

fn share_a_host(new: &EndEntityCert<'_>, old: &EndEntityCert<'_>) -> bool {
    // Either certificate may have a wildcard that covers a name in the other.
    let covers = |wide: &EndEntityCert<'_>, narrow: &EndEntityCert<'_>| {
        let mut names = narrow.valid_dns_names().filter_map(|name| ServerName::try_from(name).ok());
        names.any(|name| wide.verify_is_valid_for_subject_name(&name).is_ok())
    };

    let before = hosts(old);
    before.is_empty()
        || hosts(new).iter().any(|host| before.contains(host))
        || covers(new, old)
        || covers(old, new)
}

/// Returns the certificate's DNS names and IP addresses as text. webpki only lists the addresses in its name
/// mismatch error, so this provokes one.
fn hosts(leaf: &EndEntityCert<'_>) -> Vec<String> {
    match leaf.verify_is_valid_for_subject_name(&std::net::Ipv4Addr::BROADCAST.into()) {
        Err(Error::CertNotValidForName(names)) => {
            names.presented.into_iter().filter(|name| !name.contains("://")).collect()
        }
        _ => Vec::new(),
    }
}

fn explain(who: &str, error: &Error) -> String {
    let apart = |first: &UnixTime, second: &UnixTime| first.as_secs().abs_diff(second.as_secs());
    match error {
        Error::CertExpired { time, not_after } => {
            format!("{who} expired {} s ago; renew it", apart(time, not_after))
        }
        Error::CertNotValidYet { time, not_before } => {
            format!("{who} is not valid yet; check the clock, or try again in {} s", apart(time, not_before))
        }
        Error::CaUsedAsEndEntity => {
            format!("{who} is a CA certificate; use one that the CA has issued")
        }
        Error::RequiredEkuNotFoundContext(_) => {
            format!(
                "{who} has the wrong extended key usage: servers need serverAuth, and clients need clientAuth"
            )
        }
        Error::InvalidSignatureForPublicKey => format!("{who} did not sign it; add the issuing CA"),
        error => format!("{who} would be rejected by peers: {}", advice::for_webpki_error(error)),
    }
}
