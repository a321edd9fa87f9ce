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
    /// The longest reply, if the server treats the call as tonic does.
    fn reply_limit_like_tonic(&self) -> Option<usize>;

    /// Records that the interceptors and limits have let a streaming handler start. If there is a guard, the stream lasts until that
    /// is dropped.
    fn start_stream(&self) -> Option<tokio_util::sync::DropGuard>;

    /// Ends the call with an error, after the replies that are in the outbox.
    fn fail(&self, status: Status);

    /// The encoded requests of an upload. They can be taken once.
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
    /// It can be called.
    pub(crate) node: Option<Node>,
    /// Absent for this process itself.
    pub(crate) permit: Option<Arc<Permit>>,
    /// Absent if the peer has no order across its streams.
    pub(crate) refused: Option<RefusedRequests>,
    /// Present if the session is that of a plain gRPC call.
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
