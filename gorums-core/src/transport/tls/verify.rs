//! The verifiers that rustls uses to check the peer during a handshake.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use crate::id::NodeId;
use crate::transport::tls::policy::NamePolicy;
use crate::transport::tls::trust::Trust;
use crate::transport::tls::{PinnedKeys, PublicKey, provider, shown};

/// Implements the methods of a rustls verifier that check that the peer owns the key in its certificate.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature);
        verify_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = provider().signature_verification_algorithms;
            tokio_rustls::rustls::crypto::$method(message, certificate, signature, &algorithms)
        }
    };
}

/// Checks that a server is the node that was dialled.
///
/// The check is part of the handshake, so if it fails, the server is notified and never sees this end's
/// certificate.
#[derive(Debug)]
pub(super) enum NodeVerifier {
    /// Verifies the chain and its dates with rustls, and then the names that the policy requires.
    Certificate { node: NodeId, trust: Arc<Trust<RootCertStore>>, names: NamePolicy },
    /// Accepts only the key that is pinned for the node.
    Key { node: NodeId, keys: PinnedKeys },
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let reason = match self {
            Self::Certificate { node, trust, names } => {
                let algorithms = provider().signature_verification_algorithms.all;
                trust.verify(end_entity, intermediates, now, |roots| {
                    let leaf = ParsedCertificate::try_from(end_entity)?;
                    verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms)?;
                    if names.skip_hostname_check { Ok(()) } else { verify_server_name(&leaf, server_name) }
                })?;

                let chain = [std::slice::from_ref(end_entity), intermediates].concat();
                match names.check_node(*node, &shown(&chain)) {
                    Ok(()) => return Ok(ServerCertVerified::assertion()),
                    Err(reason) => reason,
                }
            }
            Self::Key { node, keys } => {
                match keys.verify(*node, PublicKey::of_certificate(end_entity).as_ref()) {
                    Ok(_) => return Ok(ServerCertVerified::assertion()),
                    Err(wrong) => wrong.message().to_owned(),
                }
            }
        };

        Err(CertificateError::Other(OtherError(Arc::new(io::Error::other(reason)))).into())
    }

    verify_signatures!();
}

impl ClientCertVerifier for Trust<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.all.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, now, |verifier| {
            verifier.verify_client_cert(end_entity, intermediates, now)
        })
    }

    verify_signatures!();
}

/// Accepts any client that either presents no key or proves that it owns the key it presents.
#[derive(Debug)]
pub(super) struct AnyKey;

impl ClientCertVerifier for AnyKey {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
