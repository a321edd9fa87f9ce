//! The caller's identity, as a hosted tonic service sees it.

use std::net::SocketAddr;

use crate::transport::PeerCertificates;

/// The caller of a plain gRPC service, available in each request's extensions.
///
/// ```
/// # use gorums::{GrpcPeer, Status};
/// fn handle(request: tonic::Request<()>) -> Result<tonic::Response<String>, Status> {
///     let peer = request.extensions().get::<GrpcPeer>().and_then(GrpcPeer::peer_addr);
///     Ok(tonic::Response::new(format!("{peer:?}")))
/// }
/// # handle(tonic::Request::new(())).unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct GrpcPeer {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) certificates: Option<PeerCertificates>,
}

impl GrpcPeer {
    /// Returns the client's network address, or `None` if the transport has no addresses.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the client's certificates, or `None` without mutual TLS.
    pub fn peer_certificates(&self) -> Option<&PeerCertificates> {
        self.certificates.as_ref()
    }
}
