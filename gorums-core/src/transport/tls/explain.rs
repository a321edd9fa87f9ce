//! Turns TLS errors into readable messages that suggest a fix.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use crate::error::Advice;
use crate::transport::TransportError;
use crate::transport::tls::advice;

/// The terms that one end of a connection uses in its error messages.
pub(super) struct Role {
    own: &'static str,
    peer: &'static str,
    /// The advice for a peer whose CA this end does not trust.
    check_ca: Advice,
}

pub(super) const CLIENT: Role = Role { own: "client", peer: "server", check_ca: Advice::CheckServerCa };
pub(super) const SERVER: Role = Role { own: "server", peer: "client", check_ca: Advice::CheckClientCa };

/// Builds the error for a failed handshake.
pub(super) fn failure(error: &io::Error, role: &Role) -> TransportError {
    let message = rustls_explanation(error, role).unwrap_or_else(|| {
        format!("the {} ended the connection during the TLS handshake ({error}); does it use TLS?", role.peer)
    });
    TransportError::Io(io::Error::new(error.kind(), message))
}

/// Builds the error for a peer that completed the handshake without negotiating HTTP/2.
pub(super) fn wrong_protocol(role: &Role) -> TransportError {
    let message =
        format!("TLS: the {} did not negotiate HTTP/2 (ALPN \"h2\"); is it a gorums node?", role.peer);
    TransportError::Io(io::Error::new(io::ErrorKind::InvalidData, message))
}

/// Explains a rustls error, or returns `None` if the error did not come from rustls.
fn rustls_explanation(error: &io::Error, role: &Role) -> Option<String> {
    Some(format!("TLS: {}", explain(error.get_ref()?.downcast_ref()?, role)))
}

fn explain(error: &Error, role: &Role) -> String {
    let Role { own, peer, check_ca } = role;
    match error {
        Error::InvalidCertificate(CertificateError::Other(other)) => match other.0.downcast_ref() {
            Some(webpki::Error::EndEntityUsedAsCa) => {
                format!(
                    "the {peer}'s certificate is not from a CA that this {own} trusts: {}",
                    advice::ISSUER_IS_NO_CA
                )
            }
            Some(error) => {
                format!("the {peer}'s certificate is not valid: {}", advice::for_webpki_error(error))
            }
            None => other.0.to_string(),
        },
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            format!(
                "the {peer}'s certificate is not from a CA that this {own} trusts{}",
                check_ca.after(": ")
            )
        }
        Error::InvalidCertificate(CertificateError::Revoked) => {
            format!("the {peer}'s certificate, or its intermediate CA, has been revoked; it needs a new one")
        }
        Error::InvalidCertificate(reason) => {
            format!("the {peer}'s certificate is not valid: {}", advice::for_certificate(reason))
        }
        Error::NoCertificatesPresented => {
            let advice = Advice::AddIdentityToClient.after(": ");
            format!("the {peer} sent no certificate, but one is required{advice}")
        }
        Error::InvalidMessage(_) => {
            format!("the {peer} does not use TLS{} ({error})", Advice::UseTlsOnBothEnds.after(": "))
        }
        Error::AlertReceived(alert) => format!("{} ({alert:?})", alert_received(*alert, role)),
        error => error.to_string(),
    }
}

fn alert_received(alert: AlertDescription, role: &Role) -> String {
    let Role { own, peer, .. } = role;
    match alert {
        AlertDescription::CertificateRequired => {
            format!("the {peer} requires a certificate from this {own}{}", Advice::AddIdentity.after(": "))
        }
        AlertDescription::UnknownCA => {
            format!("the {peer} does not trust the CA of this {own}'s certificate")
        }
        AlertDescription::CertificateExpired => {
            format!("the {peer} says that this {own}'s certificate has expired, or is not valid yet")
        }
        AlertDescription::CertificateRevoked => {
            format!("the {peer} says that this {own}'s certificate has been revoked; get a new one")
        }
        AlertDescription::UnsupportedCertificate => {
            format!("the {peer} rejected this {own}'s certificate, probably because {}", advice::KEY_USAGE)
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied
        | AlertDescription::DecryptError => {
            format!(
                "the {peer} rejected this {own}'s certificate: was it issued for another name or node? Its \
                 issuer must have CA:TRUE, and the certificate itself must not. The {peer} reports the \
                 exact cause"
            )
        }
        AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => {
            format!(
                "the {peer} and this {own} have no TLS version or algorithm in common; TLS 1.3 is required"
            )
        }
        AlertDescription::NoApplicationProtocol => {
            format!("the {peer} does not speak HTTP/2 (ALPN \"h2\") over TLS; is it a gorums node?")
        }
        _ => format!("the {peer} ended the TLS connection"),
    }
}

/// Explains an error on an established TLS stream. If the server rejects a client's certificate, the client
/// only finds out here, after the handshake.
pub(super) fn explained(error: io::Error, role: &Role) -> io::Error {
    match rustls_explanation(&error, role) {
        Some(message) => io::Error::new(error.kind(), message),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), format!("the {} closed the TLS connection", role.peer))
        }
        None => error,
    }
}
