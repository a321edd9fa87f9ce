//! Determines when a certificate chain is valid.

use std::cell::RefCell;
use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode, Tag, Tagged};
use gorums::ServerTls;
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{
    ALL_VERIFICATION_ALGS as ALGORITHMS, EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert,
};

use crate::tls::files::Contents;

/// How long before its expiry a certificate is reported, unless it is short-lived.
const NOTICE: Duration = Duration::from_hours(14 * 24);
/// A short-lived certificate is reported only in the last `1 / LIFETIME_DIVISOR` of its lifetime.
const LIFETIME_DIVISOR: u32 = 10;

type Chain = Vec<CertificateDer<'static>>;

/// The period in which every certificate in a chain is valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    not_before: DateTime,
    pub(crate) not_after: DateTime,
    /// When peers start to reject the chain. They do not check the dates of a certificate in their CA file.
    pub(crate) accepted_until: DateTime,
    /// How long before `not_after` the expiry is reported.
    notice: Duration,
    /// Whether the first certificate to expire is in the CA file.
    ends_with_ca: bool,
}

impl Validity {
    /// Returns the validity of the longest-lasting path from the node's certificate to the CA file. If there
    /// is no path, it uses the whole certificate file.
    pub(super) fn of(contents: &Contents) -> Option<Self> {
        let chain = ServerTls::parse_certificates(&contents.certificate).ok()?;
        let trusted = ServerTls::parse_certificates(&contents.ca).unwrap_or_default();
        let expiry = |path: &[_]| Some(Self::of_path(path, &trusted)?.not_after);

        // Peers stop at the first trusted certificate. Other clients continue to a root, or as far as they can.
        let for_peers =
            paths(&chain, &trusted).into_iter().filter_map(|path| expiry(path.split_last()?.1)).max();
        let reach = |path: &Chain| if path.last().is_some_and(is_root) { usize::MAX } else { path.len() };
        let candidates = paths(&[&chain[..], &trusted].concat(), &trusted);
        let longest = candidates.into_iter().max_by_key(|path| (reach(path), expiry(path)));

        let validity = Self::of_path(&longest.unwrap_or(chain), &trusted)?;
        Some(Self { accepted_until: for_peers.unwrap_or(validity.not_after), ..validity })
    }

    /// Describes the chain's problem, if any, at `now`, which is measured from 1970.
    pub(crate) fn problem(self, now: Duration) -> Option<String> {
        let Self { not_before, not_after, .. } = self;
        if now < not_before.unix_duration() {
            return Some(format!("the certificate is not valid before {not_before}: check the clock"));
        }

        // This comes first, so that an expired CA, which is harmless to peers, does not hide it.
        if let Err(expired) = self.check_expiry(now) {
            return Some(expired);
        }

        let end = not_after.unix_duration();
        let verb = if now > end { "expired" } else { "expires" };
        let (subject, file) = if self.ends_with_ca {
            ("the certificate's CA", "it in --tls-ca")
        } else {
            ("the certificate", "--tls-cert")
        };
        (now + self.notice > end).then(|| format!("{subject} {verb} at {not_after}: renew {file}"))
    }

    /// Fails if peers reject the chain at `now` because it has expired.
    pub(crate) fn check_expiry(self, now: Duration) -> Result<(), String> {
        if now > self.accepted_until.unix_duration() {
            return Err(format!("the certificate expired at {}: renew --tls-cert", self.accepted_until));
        }
        Ok(())
    }

    fn of_path(path: &[CertificateDer<'static>], trusted: &Chain) -> Option<Self> {
        let dated = path.iter().filter_map(|certificate| Some((certificate, dates(certificate)?)));
        let not_before = dated.clone().map(|(_, (start, _))| start).max()?;
        let (first_to_end, (start, not_after)) = dated.min_by_key(|(_, (_, end))| *end)?;

        let lifetime = not_after.unix_duration().saturating_sub(start.unix_duration());
        let notice = NOTICE.min(lifetime / LIFETIME_DIVISOR);
        let ends_with_ca = trusted.contains(first_to_end);
        Some(Self { not_before, not_after, accepted_until: not_after, notice, ends_with_ca })
    }
}

/// Returns whether `new_ca` trusts `old` through a root or the same CA as before, not just an intermediate.
pub(super) fn keeps_trust_anchor(old: &Contents, new_ca: &[u8]) -> bool {
    let parse = |pem| ServerTls::parse_certificates(pem).unwrap_or_default();
    let paths_to = |ca| paths(&parse(&old.certificate[..]), &parse(ca));
    let key = |ca| anchor_from_trusted_cert(ca).ok().map(|ca| ca.subject_public_key_info);

    let old_anchors: Chain = paths_to(&old.ca).iter_mut().filter_map(Vec::pop).collect();
    let still_trusted = paths_to(new_ca).concat();
    still_trusted.iter().any(|ca| is_root(ca) || old_anchors.iter().any(|anchor| key(anchor) == key(ca)))
}

/// Returns the paths from the first certificate in `chain` to a trusted one that webpki accepts at any time.
fn paths(chain: &[CertificateDer<'static>], trusted: &Chain) -> Vec<Chain> {
    let Some(Ok(leaf)) = chain.first().map(EndEntityCert::try_from) else { return Vec::new() };
    let (cas, anchors): (Vec<_>, Vec<_>) =
        trusted.iter().filter_map(|ca| Some((ca, anchor_from_trusted_cert(ca).ok()?))).unzip();

    let found = RefCell::new(Vec::new());
    let record = |path: &VerifiedPath<'_>| {
        let mut members = vec![chain[0].clone()];
        members.extend(path.intermediate_certificates().map(|issuer| issuer.der().into_owned()));
        let index = anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
        members.extend(index.map(|index| cas[index].clone()));
        found.borrow_mut().push(members);
        // An error makes webpki continue its search.
        Err(webpki::Error::UnknownIssuer)
    };

    // If a path is ever valid, then it is valid at the start of its newest certificate.
    let starts = chain.iter().filter_map(|certificate| Some(dates(certificate)?.0.unix_duration()));
    for time in starts.map(UnixTime::since_unix_epoch) {
        let usage = KeyUsage::server_auth();
        let _ = leaf.verify_for_usage(ALGORITHMS, &anchors, &chain[1..], time, usage, None, Some(&record));
    }
    found.take()
}

/// Returns whether a CA has issued itself. webpki cannot parse version 1, which only roots still use.
fn is_root(ca: &CertificateDer<'_>) -> bool {
    EndEntityCert::try_from(ca).ok().is_none_or(|ca| ca.issuer() == ca.subject())
}

/// Returns the start and end of a certificate's validity period (RFC 5280, section 4.1).
fn dates(certificate: &[u8]) -> Option<(DateTime, DateTime)> {
    let parts = Vec::<AnyRef<'_>>::from_der(certificate).ok()?;
    let fields: Vec<AnyRef<'_>> = parts.first()?.decode_as().ok()?;
    // The signature algorithm and the issuer come first.
    let period = fields.into_iter().filter(|field| field.tag() == Tag::Sequence).nth(2)?;
    let [start, end] = period.decode_as::<Vec<AnyRef<'_>>>().ok()?[..] else { return None };

    time(start).zip(time(end))
}

/// Decodes a time. One before 1970, which [`DateTime`] cannot represent, becomes the start of 1970. Go writes
/// an unset date as the year 1.
fn time(value: AnyRef<'_>) -> Option<DateTime> {
    let epoch = DateTime::from_unix_duration(Duration::ZERO).ok();
    match (value.tag(), value.value()) {
        // The two-digit years 50 to 99 mean 1950 to 1999.
        (Tag::UtcTime, [b'5' | b'6', ..]) => epoch,
        (Tag::UtcTime, _) => Some(value.decode_as::<UtcTime>().ok()?.to_date_time()),
        (Tag::GeneralizedTime, digits) if digits < b"1970".as_slice() => epoch,
        _ => Some(value.decode_as::<GeneralizedTime>().ok()?.to_date_time()),
    }
}

#[cfg(test)]
#[cfg(feature = "testing")]
mod tests;
