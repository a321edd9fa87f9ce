//! Messages that explain why a key or certificate is unusable, and how to fix it. The tests run the commands
//! in these messages.

use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, alg_id};
use webpki::Error;

use crate::error::Advice;
use crate::transport::tls::der;

pub(super) const INCOMPLETE: &str = "its data is incomplete or damaged (is a line missing?); copy it again";
pub(super) const PKCS7: &str =
    "it is in a PKCS #7 bundle; extract it with `openssl pkcs7 -print_certs -in OLD -out NEW`";
pub(super) const PKCS7_DER: &str =
    "it is in a PKCS #7 bundle; extract it with `openssl pkcs7 -inform der -print_certs -in OLD -out NEW`";
pub(super) const PKCS12: &str =
    "it is in a PKCS #12 archive; extract it with `openssl pkcs12 -noenc -in OLD -out NEW`";
pub(super) const TRUST_SETTINGS: &str = "it has OpenSSL trust settings, which gorums cannot enforce; to \
    trust it without them, put it in its own file and run `openssl x509 -in OLD -out NEW`";
pub(super) const CERTIFIED_KEY: &str = "its public key is compressed, or of an unsupported type; reissue it \
                                        from a new signing request for your private key";
pub(super) const KEY_USAGE: &str = "its extended key usage does not allow this role; reissue it with \
                                    `extendedKeyUsage=serverAuth,clientAuth`";
pub(super) const ISSUER_IS_NO_CA: &str = "its issuer's certificate does not have CA:TRUE; if the issuer is \
    meant to be a CA, reissue its certificate with the same key; for a root CA, run `openssl x509 -in OLD \
    -key KEY -days 3650 -out NEW -extfile <(echo basicConstraints=critical,CA:TRUE)`";

/// The DER object identifiers of common algorithms and curves that ring does not support.
const UNSUPPORTED: [(&str, &[u8]); 6] = [
    ("secp256k1", b"\x06\x05\x2b\x81\x04\x00\x0a"),
    ("P-521", b"\x06\x05\x2b\x81\x04\x00\x23"),
    ("Ed448", b"\x06\x03\x2b\x65\x71"),
    ("X25519", b"\x06\x03\x2b\x65\x6e"),
    ("DSA", b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01"),
    ("RSA-PSS", b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a"),
];
const P256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P384: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x22";
/// The object identifier at the start of a curve's explicit parameters.
const PRIME_FIELD: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01";

/// Explains why rustls rejected a private key, since rustls reports the same error for every cause.
pub(super) fn for_private_key(key: &[u8]) -> String {
    let has = |part: &[u8]| key.windows(part.len()).any(|window| window == part);
    let convert = |cause: &str| {
        format!(
            "{cause}; convert it with `openssl ec -conv_form uncompressed -param_enc named_curve -in OLD -out NEW`"
        )
    };
    let replace = |cause: &str| {
        format!(
            "{cause}; use Ed25519, P-256, P-384 or RSA, for example from `openssl ecparam -genkey -name prime256v1 -out NEW`"
        )
    };

    if key.starts_with(b"openssh-key") {
        replace("it is an OpenSSH key")
    } else if !der::is_complete(key) {
        INCOMPLETE.to_owned()
    } else if let Some((name, _)) = UNSUPPORTED.iter().find(|(_, id)| has(id)) {
        replace(&format!("{name} is not supported"))
    } else if has(PRIME_FIELD) {
        convert("it has explicit parameters instead of a named curve")
    } else if has(P256) || has(P384) {
        convert("it is compressed, lacks its public key, or is damaged")
    } else if has(&alg_id::RSA_ENCRYPTION)
        || matches!(PrivateKeyDer::try_from(key), Ok(PrivateKeyDer::Pkcs1(_)))
    {
        replace("an RSA key needs 2048, 3072 or 4096 bits, two primes, and an exponent of at least 65537")
    } else {
        replace("its algorithm or curve is not supported")
    }
}

/// Explains why rustls rejected a certificate.
pub(super) fn for_certificate(error: &CertificateError) -> String {
    let advice = match error {
        CertificateError::Other(other) => {
            return other.0.downcast_ref().map_or_else(|| other.0.to_string(), for_webpki_error);
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            return "its signature algorithm is not supported (for example SHA-1, or ECDSA with SHA-512); use \
                    a CA with an Ed25519, P-256, P-384 or RSA key, and sign with `-sha256`"
                .to_owned();
        }
        CertificateError::InvalidPurposeContext { .. } => KEY_USAGE,
        CertificateError::NotValidForNameContext { presented, .. }
            if presented.iter().any(|name| name.contains("spiffe://")) =>
        {
            let advice = Advice::ChangeCode(
                "to recognize nodes by their SPIFFE IDs instead, set `ClientTls::identify` and \
                 `skip_hostname_check`",
            );
            return format!("{error}{}", advice.after("; "));
        }
        CertificateError::NotValidForNameContext { .. } => {
            return format!("{error}; the common name is ignored{}", Advice::MatchServerName.after(": "));
        }
        CertificateError::BadSignature => {
            "is it from another CA with the same name, or from one with an RSA key under 2048 bits? If so, \
             reissue it"
        }
        CertificateError::ExpiredContext { .. } => "renew it, or check the clock",
        CertificateError::NotValidYetContext { .. } => "check the clocks on this host and the CA",
        CertificateError::BadEncoding => "it is damaged, or is not an X.509 certificate",
        _ => return error.to_string(),
    };
    format!("{error}; {advice}")
}

/// Explains an error that rustls passes on from webpki, which only prints the error's name.
pub(super) fn for_webpki_error(error: &Error) -> String {
    match error {
        Error::CaUsedAsEndEntity => {
            "it is a CA certificate (CA:TRUE); use one that the CA has issued, or create a self-signed one \
             with `-addext basicConstraints=critical,CA:FALSE`"
        }
        Error::EndEntityUsedAsCa => ISSUER_IS_NO_CA,
        Error::UnsupportedCertVersion => {
            "it is an X.509 version 1 certificate, because it has no extensions; reissue it with an \
             `-extfile` that contains `subjectAltName=DNS:$HOST`"
        }
        Error::UnsupportedCriticalExtension => {
            "it has an unknown critical extension; reissue it without marking that extension as critical"
        }
        Error::ExtensionValueInvalid => {
            "it has an invalid or repeated extension; reissue it with each extension listed only once"
        }
        Error::PathLenConstraintViolated => {
            "its chain is longer than a CA's `pathlen` allows; have that CA issue the certificate directly"
        }
        Error::NameConstraintViolation => {
            "it has a name that its CA's `nameConstraints` forbid; use another CA"
        }
        _ => return error.to_string(),
    }
    .to_owned()
}
