//! Private and public keys, for nodes that are known by their keys.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::transport::tls::material::Source;
use crate::transport::tls::{TlsError, der, provider};

/// The source that errors name for a key that was given as bytes.
const BYTES: &str = "the given bytes";
/// How many bytes of a key are displayed: all of an Ed25519 key.
const DISPLAYED: usize = 32;

/// The private key with which a process proves who it is: Ed25519, ECDSA on P-256 or P-384, or RSA. Cheap to clone.
///
/// `Debug` shows only the public key.
#[derive(Clone)]
pub struct PrivateKey {
    certified: Arc<CertifiedKey>,
    public: PublicKey,
}

impl PrivateKey {
    /// Reads an unencrypted key in PEM or DER: PKCS #8, SEC 1 or PKCS #1.
    pub fn from_bytes(bytes: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::read(&Source::bytes("private key", &bytes), BYTES)
    }

    /// Does the same as [`from_bytes`](Self::from_bytes), with a file. Reading it blocks for a moment.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        let source = Source::file(path);
        Self::read(&source, &source.to_string())
    }

    /// Makes an Ed25519 key from its 32 secret bytes, as other libraries export them.
    pub fn ed25519(seed: [u8; 32]) -> Self {
        Self::from_bytes(der::ed25519_pkcs8(&seed)).expect("any 32 bytes are an Ed25519 key")
    }

    /// The public key, by which others know this process.
    pub fn public_key(&self) -> PublicKey {
        self.public.clone()
    }

    fn read(source: &Source, from: &str) -> Result<Self, TlsError> {
        let bad = |reason: &str| TlsError::BadKey { from: from.to_owned(), reason: reason.to_owned() };
        let bytes = source.read()?;
        let key = if is_pem(&bytes) {
            source.key()?
        } else {
            PrivateKeyDer::try_from(bytes.into_owned())
                .map_err(|_| bad("it is neither PEM nor DER; for 32 raw bytes, use `PrivateKey::ed25519`"))?
        };
        let key = provider().key_provider.load_private_key(key).map_err(|error| bad(&error.to_string()))?;
        let (public, certificate) = der::self_signed(&*key)
            .and_then(|certificate| Some((PublicKey::of_certificate(&certificate)?, certificate)))
            .ok_or_else(|| bad("it cannot sign a certificate; use an Ed25519 key"))?;
        Ok(Self { certified: Arc::new(CertifiedKey::new(vec![certificate.into()], key)), public })
    }

    /// Shows this key in handshakes, in a self-signed certificate. Unlike a raw key, that works with any TLS library.
    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(self.certified.clone().into())
    }
}

impl_debug! { PrivateKey, |key| public_key = key.public }

/// The public key by which a node is known. Cheap to clone.
///
/// It is displayed as its algorithm and its first 32 bytes in hex, such as `ed25519:8a88e3dd..`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(Arc<[u8]>);

impl PublicKey {
    /// Reads a public key (`SubjectPublicKeyInfo`) or a certificate, in PEM or DER. Of a certificate, only the key counts.
    pub fn from_bytes(bytes: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::read(bytes.as_ref(), BYTES)
    }

    /// Does the same as [`from_bytes`](Self::from_bytes), with a file. Reading it blocks for a moment.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        let source = Source::file(path);
        Self::read(&source.read()?, &source.to_string())
    }

    /// Makes an Ed25519 key from its 32 bytes, as other libraries export them.
    pub fn ed25519(bytes: [u8; 32]) -> Self {
        Self(der::spki(&alg_id::ED25519, &bytes).into())
    }

    /// The key as a `SubjectPublicKeyInfo` in DER, which [`from_bytes`](Self::from_bytes) reads.
    pub fn as_der(&self) -> &[u8] {
        &self.0
    }

    /// The key in a certificate or a raw key, in DER. This must not read PEM: a peer could hide that in its certificate.
    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        Some(Self::of_certificate(der).unwrap_or_else(|| Self(der.into())))
            .filter(|key| key.parts().is_some())
    }

    pub(super) fn of_certificate(certificate: &[u8]) -> Option<Self> {
        let certificate = CertificateDer::from(certificate);
        let key = webpki::EndEntityCert::try_from(&certificate).ok()?.subject_public_key_info();
        Some(Self(key.as_ref().into()))
    }

    fn read(bytes: &[u8], from: &str) -> Result<Self, TlsError> {
        Self::from_der(bytes)
            .or_else(|| Self::from_der(&SubjectPublicKeyInfoDer::from_pem_slice(bytes).ok()?))
            .or_else(|| Self::from_der(&CertificateDer::from_pem_slice(bytes).ok()?))
            .ok_or_else(|| TlsError::NoPublicKey { from: from.to_owned() })
    }

    /// The name of the algorithm and the bare key; `None` if no handshake could prove such a key.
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

fn is_pem(bytes: &[u8]) -> bool {
    const MARKER: &[u8] = b"-----BEGIN ";
    PrivateKeyDer::try_from(bytes).is_err() && bytes.windows(MARKER.len()).any(|window| window == MARKER)
}
