//! Reads a certificate's validity period.

use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode, SliceReader, Tag, Tagged};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// How long before its expiry a certificate is reported, unless it is short-lived.
const NOTICE: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// A short-lived certificate is reported only in the last `1 / LIFETIME_DIVISOR` of its lifetime.
const LIFETIME_DIVISOR: u32 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    not_before: DateTime,
    pub(super) not_after: DateTime,
}

impl Validity {
    /// Returns the period in which every certificate in a PEM or DER file is valid.
    pub(super) fn of_file(bytes: &[u8]) -> Option<Self> {
        let chain =
            CertificateDer::pem_slice_iter(bytes).map_while(Result::ok).filter_map(|der| Self::of(&der));
        chain.chain(Self::of(bytes)).reduce(|one, other| Self {
            not_before: one.not_before.max(other.not_before),
            not_after: one.not_after.min(other.not_after),
        })
    }

    /// Parses one DER certificate. Per RFC 5280, section 4.1, the validity is the third sequence in the
    /// certificate's first field.
    fn of(certificate: &[u8]) -> Option<Self> {
        let signed = fields(AnyRef::from_der(certificate).ok()?).next()?;
        let validity = fields(signed).filter(|field| field.tag() == Tag::Sequence).nth(2)?;
        let mut times = fields(validity).filter_map(|time| match time.decode_as::<UtcTime>() {
            Ok(time) => Some(time.to_date_time()),
            Err(_) => Some(time.decode_as::<GeneralizedTime>().ok()?.to_date_time()),
        });
        Some(Self { not_before: times.next()?, not_after: times.next()? })
    }

    /// Describes the certificate's problem, if any, at `now`, which is measured from 1970.
    pub(super) fn problem(self, now: Duration) -> Option<String> {
        let Self { not_before, not_after } = self;
        let begin = not_before.unix_duration();
        let end = not_after.unix_duration();
        if now < begin {
            return Some(format!("the certificate is not valid before {not_before}: check the clock"));
        }

        let notice = NOTICE.min(end.saturating_sub(begin) / LIFETIME_DIVISOR);
        let verb = if now > end { "expired" } else { "expires" };
        (now + notice > end)
            .then(|| format!("the certificate {verb} at {not_after}: restart the node with a new --tls-cert"))
    }
}

fn fields(sequence: AnyRef<'_>) -> impl Iterator<Item = AnyRef<'_>> {
    let mut reader = SliceReader::new(sequence.value()).ok();
    std::iter::from_fn(move || AnyRef::decode(reader.as_mut()?).ok())
}

#[cfg(test)]
#[cfg(feature = "testing")]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn reports_chain_that_is_not_yet_valid_expiring_or_expired() {
        // Years from 2050 onwards use a different encoding.
        let chain = [(2030, 2070), (2020, 2060)].map(|(begin, end)| {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(begin, 1, 1);
            params.not_after = date_time_ymd(end, 1, 20);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
        });
        let validity = Validity::of_file(chain.concat().as_bytes()).unwrap();
        let problem =
            |year, day| validity.problem(DateTime::new(year, 1, day, 0, 0, 0).unwrap().unix_duration());

        assert!(problem(2029, 1).unwrap().contains("not valid before 2030-01-01"));
        assert_eq!(problem(2060, 5), None);
        assert!(problem(2060, 7).unwrap().contains("expires at 2060-01-20"));
        assert!(problem(2060, 21).unwrap().contains("expired at 2060-01-20"));

        assert!(Validity::of_file(b"no certificate").is_none());
    }
}
