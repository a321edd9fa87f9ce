//! Binds the certificate of a server to the id of its node.

use std::sync::Arc;

use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use crate::id::NodeId;
use crate::transport::tls::shown;
use crate::transport::tls::trust::Trust;

/// Does the checks of rustls, and then checks that the certificate is not that of another node.
///
/// As this is a step of the handshake, a wrong server learns of it, and does not get to see this end's
/// certificate.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) trust: Arc<Trust<WebPkiServerVerifier>>,
    pub(super) node: NodeId,
    pub(super) required: bool,
}

/// The certificate of a server belongs to another node.
#[derive(Debug, thiserror::Error)]
#[error(
    "the certificate of the server does not name node {node} by gorums://node/{node}, but has: {names}; is this the \
     address of another node?"
)]
struct WrongNode {
    node: NodeId,
    names: String,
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
        let verified = self.trust.verify(end_entity, |verifier| {
            verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        })?;
        let shown = shown(std::slice::from_ref(end_entity));
        if shown.node_ids().contains(&self.node) || !(self.required || shown.is_of_node()) {
            return Ok(verified);
        }
        let wrong = WrongNode { node: self.node, names: shown.to_string() };
        Err(CertificateError::Other(OtherError(Arc::new(wrong))).into())
    }

    verify_signatures!();

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.trust.all.root_hint_subjects()
    }
}
