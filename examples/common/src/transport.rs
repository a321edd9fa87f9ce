//! The library's parser for PEM and DER files, which it does not export.
//!
//! Its source is compiled here too, so that the expiry metrics cover exactly the certificates that the library
//! loads. The parser refers to itself as `crate::transport::tls`, which determines the names of these modules.

#[path = "../../../gorums-core/src/transport/tls"]
#[allow(dead_code, reason = "the parser also handles keys")]
pub(crate) mod tls {
    mod der;
    mod pem;

    use rustls_pki_types::CertificateDer;

    use self::der::Kind;

    /// Returns the certificates in a file, in order.
    pub(crate) fn certificates(file: &[u8]) -> Vec<CertificateDer<'static>> {
        pem::blocks(file)
            .into_iter()
            .filter(|block| matches!(block.kind, Some(Kind::Certificate | Kind::TrustedCertificate)))
            .filter_map(|block| block.der.ok())
            .map(CertificateDer::from)
            .collect()
    }
}
