//! The verifiers with which rustls checks the peer in a handshake.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use crate::id::NodeId;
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
/// As this is a step of the handshake, a wrong server learns of it, and does not get to see this end's
/// certificate.
#[derive(Debug)]
pub(super) enum NodeVerifier {
    /// Does the checks of rustls, and then checks that the certificate is not that of another node.
    Certificate { node: NodeId, trust: Arc<Trust<WebPkiServerVerifier>>, require_node_id: bool },
    /// Accepts only the key that is pinned for the node.
    Key { node: NodeId, keys: PinnedKeys },
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let reason = match self {
            Self::Certificate { node, trust, require_node_id } => {
                let verified = trust.verify(end_entity, |verifier| {
                    verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
                })?;
                let shown = shown(std::slice::from_ref(end_entity));
                if shown.node_ids().contains(node) || !(*require_node_id || shown.is_of_node()) {
                    return Ok(verified);
                }
                format!(
                    "the certificate of the server does not name node {node} by gorums://node/{node}, but has: {shown}; is \
                     this the address of another node?"
                )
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
        self.verify(end_entity, |verifier| verifier.verify_client_cert(end_entity, intermediates, now))
    }

    verify_signatures!();
}

/// Accepts a client that shows no key, or owns the key that it shows.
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
