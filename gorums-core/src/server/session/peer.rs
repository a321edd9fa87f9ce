//! The sender of a session's requests: its address, its credentials, and the limits that apply to it.

use std::net::SocketAddr;
use std::sync::Arc;

#[cfg(feature = "grpc")]
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::link::node::Node;
use crate::peer::access::Permit;
use crate::server::peers::fence::RefusedRequests;
use crate::transport::PeerCertificates;

/// The gRPC side of a session that serves one plain gRPC call.
#[cfg(feature = "grpc")]
pub(crate) trait PlainGrpcCall: std::any::Any + Send + Sync {
    /// Returns the maximum reply size, if the server uses `plain_grpc_like_tonic`.
    fn reply_limit_like_tonic(&self) -> Option<usize>;

    /// Records that a streaming handler has passed the interceptors and limits, and is starting.
    fn start_stream(&self);

    /// Ends the call with an error, which is sent after the replies already in the outbox.
    fn fail(&self, status: Status);

    /// Takes an upload's encoded requests. Later calls return `None`.
    fn take_upload(self: Arc<Self>) -> Option<PlainUpload>;
}

#[cfg(feature = "grpc")]
pub(crate) type PlainUpload = futures_util::stream::BoxStream<'static, Result<bytes::Bytes, Status>>;

/// The client or node at the other end of a stream.
#[derive(Default)]
pub(crate) struct Peer {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) metadata: MetadataMap,
    pub(crate) certificates: Option<PeerCertificates>,
    /// Whether the server expects nodes to present a certificate or key. If so, a peer without one is not a
    /// node.
    pub(crate) needs_proof: bool,
    /// The peer as a node, if it can be called back.
    pub(crate) node: Option<Node>,
    /// `None` for the local node.
    pub(crate) permit: Option<Arc<Permit>>,
    /// `None` if the peer's requests are not ordered across reconnects.
    pub(crate) refused: Option<RefusedRequests>,
    /// Set if the session serves a plain gRPC call.
    #[cfg(feature = "grpc")]
    pub(crate) grpc: Option<Arc<dyn PlainGrpcCall>>,
    #[cfg(feature = "_mount")]
    pub(crate) extensions: http::Extensions,
}

impl Peer {
    #[cfg_attr(
        not(feature = "grpc"),
        expect(clippy::unused_self, reason = "it is no gRPC client without the feature")
    )]
    pub(super) fn reply_limit_like_tonic(&self) -> Option<usize> {
        #[cfg(feature = "grpc")]
        return self.grpc.as_ref()?.reply_limit_like_tonic();
        #[cfg(not(feature = "grpc"))]
        None
    }
}
