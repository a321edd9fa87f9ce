//! Private and public keys, for nodes that are identified by their keys.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::{CertificateDer, alg_id};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::error::Advice;
use crate::transport::tls::der::Kind;
use crate::transport::tls::material::{Contents, Source};
use crate::transport::tls::{TlsError, der};

/// How errors refer to a key that was passed as bytes.
const BYTES: &str = "the given bytes";
/// How many bytes of a key are displayed. This is enough for a whole Ed25519 key.
const DISPLAYED: usize = 32;

/// The private key that authenticates a process: Ed25519, ECDSA on P-256 or P-384, or RSA. Cheap to clone.
///
/// `Debug` shows only the public key.
///
/// To generate a key pair with OpenSSL:
///
/// ```sh
/// openssl genpkey -algorithm ed25519 -out node2.key
/// openssl pkey -in node2.key -pubout -out node2.pub
/// ```
#[derive(Clone)]
pub struct PrivateKey {
    /// Presents this key during handshakes, in a self-signed certificate. Unlike a raw key, a certificate
    /// works with any TLS library.
    pub(super) resolver: Arc<SingleCertAndKey>,
    public: PublicKey,
}

impl PrivateKey {
    /// Reads an unencrypted key in PEM or DER: PKCS #8, SEC 1 or PKCS #1.
    pub fn from_bytes(bytes: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::read(&Contents::new(bytes.as_ref(), BYTES.to_owned())?)
    }

    /// Like [`from_bytes`](Self::from_bytes), but reads a file using blocking I/O.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        Self::read(&Source::file(path).contents()?)
    }

    /// Creates an Ed25519 key from its 32-byte seed, as exported by other libraries.
    pub fn ed25519(seed: [u8; 32]) -> Self {
        Self::from_bytes(der::ed25519_pkcs8(&seed)).expect("any 32 bytes are an Ed25519 key")
    }

    /// Returns the public key that identifies this process.
    pub fn public_key(&self) -> PublicKey {
        self.public.clone()
    }

    fn read(contents: &Contents) -> Result<Self, TlsError> {
        if contents.is_empty() {
            let advice = Advice::ChangeCode("for 32 raw bytes, use `PrivateKey::ed25519`").after("; ");
            return Err(contents.bad_key(&format!("it is neither PEM nor DER{advice}")));
        }

        let key = contents.private_key()?;
        let (public, certificate) = der::self_signed(&*key)
            .and_then(|certificate| Some((PublicKey::of_certificate(&certificate)?, certificate)))
            .ok_or_else(|| contents.bad_key("it cannot sign a certificate; use an Ed25519 key"))?;
        Ok(Self { resolver: Arc::new(CertifiedKey::new(vec![certificate.into()], key).into()), public })
    }
}

impl_debug! { PrivateKey, |key| public_key = key.public }

/// The public key that identifies a node. Cheap to clone.
///
/// It is displayed as its algorithm and its first 32 bytes in hex, such as `ed25519:8a88e3dd..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(Arc<[u8]>);

impl PublicKey {
    /// Reads a public key (`SubjectPublicKeyInfo`) or a certificate, in PEM or DER. Only the certificate's
    /// key is used; for a chain, that is the first certificate's key.
    pub fn from_bytes(bytes: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::read(&Contents::new(bytes.as_ref(), BYTES.to_owned())?)
    }

    /// Like [`from_bytes`](Self::from_bytes), but reads a file using blocking I/O.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        Self::read(&Source::file(path).contents()?)
    }

    /// Creates an Ed25519 key from its 32 raw bytes, as exported by other libraries.
    pub fn ed25519(bytes: [u8; 32]) -> Self {
        Self(der::spki(&alg_id::ED25519, &bytes).into())
    }

    /// Returns the key as a DER-encoded `SubjectPublicKeyInfo`, which [`from_bytes`](Self::from_bytes)
    /// accepts.
    pub fn as_der(&self) -> &[u8] {
        &self.0
    }

    /// Extracts the key from a DER-encoded certificate or raw key. This must not accept PEM, because a peer
    /// could embed a PEM block in its certificate.
    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        let key = Self::of_certificate(der).unwrap_or_else(|| Self(der.into()));
        key.parts().is_some().then_some(key)
    }

    pub(super) fn of_certificate(certificate: &[u8]) -> Option<Self> {
        let certificate = CertificateDer::from(certificate);
        let key = webpki::EndEntityCert::try_from(&certificate).ok()?.subject_public_key_info();
        Some(Self(key.as_ref().into()))
    }

    fn read(contents: &Contents) -> Result<Self, TlsError> {
        let key = if contents.has(Kind::PublicKey) {
            contents.first_key(Kind::PublicKey).map(<[u8]>::to_vec)
        } else if let Some(certificate) = contents.certificates().next().transpose()? {
            // Parse it as a trust anchor, so that webpki accepts version 1 certificates too. If that fails,
            // it may be a bare key, which some tools label as a certificate.
            Some(webpki::anchor_from_trusted_cert(&certificate).map_or_else(
                |_| certificate.to_vec(),
                |anchor| der::sequence(&[&anchor.subject_public_key_info]),
            ))
        } else {
            // Go programs often use the `RSA PUBLIC KEY` label for a complete `SubjectPublicKeyInfo`.
            contents.first_key(Kind::RsaPublicKey).filter(|key| der::is_complete(key)).map(|key| {
                match der::split_spki(key) {
                    Some(_) => key.to_vec(),
                    None => der::spki(&alg_id::RSA_ENCRYPTION, key),
                }
            })
        };

        key.and_then(|key| Self::from_der(&key))
            .ok_or_else(|| TlsError::NoPublicKey { from: contents.from.clone() })
    }

    /// Returns the algorithm name and the raw key, or `None` if the key cannot be used in a handshake.
    fn parts(&self) -> Option<(&'static str, &[u8])> {
        let (algorithm, key) = der::split_spki(&self.0)?;
        let name = match key.len() {
            32 if algorithm == &*alg_id::ED25519 => "ed25519",
            65 if algorithm == &*alg_id::ECDSA_P256 => "p256",
            97 if algorithm == &*alg_id::ECDSA_P384 => "p384",
            256.. if algorithm == &*alg_id::RSA_ENCRYPTION => "rsa",
            _ => return None,
        };
        Some((name, key))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (algorithm, key) = self.parts().unwrap_or(("unknown", &self.0));
        write!(f, "{algorithm}:")?;
        key.iter().take(DISPLAYED).try_for_each(|byte| write!(f, "{byte:02x}"))?;
        f.write_str(if key.len() > DISPLAYED { ".." } else { "" })
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
