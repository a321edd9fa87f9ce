//! The wire format: what one message on a node stream looks like.
//!
//! A node stream is a gRPC bidirectional stream (`/stream.Gorums/NodeStream`). Each gRPC message is one
//! [`Envelope`] behind the usual prefix of five bytes: a 0 (not compressed) and the length, big-endian.
//! The format is that of Go Gorums. Two additions are invisible to it: the remaining time of a request
//! travels as the metadata entry `grpc-timeout`, and what both ends have announced with the header
//! [`FEATURES`] may be used on the stream.

mod envelope;
mod error_info;
mod load;
mod message;
mod messages;
pub(crate) mod signal;
mod status;
mod timeout;

pub use self::envelope::{DecodeError, Entry, Envelope};
pub(crate) use self::envelope::{Outline, encode, encode_status, restamp};
pub(crate) use self::error_info::{AMBIGUOUS, ErrorInfo, MAY_HAVE_RUN};
pub(crate) use self::load::LoadReport;
pub(crate) use self::message::Message;
pub use self::messages::{Cut, FrameError, Messages};
pub use self::status::RpcStatus;
pub(crate) use self::status::{Any, MAX_STATUS, MAX_STATUS_METADATA, metadata_size, shorten};
pub(crate) use self::timeout::TIMEOUT;
#[cfg(feature = "grpc")]
pub(crate) use self::timeout::parse as parse_timeout;

/// The path of the gRPC method that carries a node stream.
pub const NODE_STREAM: &str = "/stream.Gorums/NodeStream";

/// The header, of the request and of the response, that lists optional features, separated by commas. A response with
/// both this header and a status refuses the stream: no request on it was handled. A status without this header may
/// also be the end of a stream on which requests were handled.
pub const FEATURES: &str = "gorums-features";

/// The feature `cancel`: when a request is given up, a message with its id and the method [`CANCEL`] follows.
pub const FEATURE_CANCEL: &str = "cancel";

/// The feature `end`: the replies of a streaming call end with a message that has the status OK.
pub const FEATURE_END: &str = "end";

/// The feature `credit`: streaming calls have flow control, each for itself. This end grants credit as it reads their
/// replies, and its handlers wait for credit.
pub const FEATURE_CREDIT: &str = "credit";

/// The feature `backlog`: requests have credit of their own, so that those which wait for their turn hold up no other
/// message. Each end starts with 4 MiB. A request costs its length with its prefix, and the last one may overdraw the credit.
/// The receiver returns the window of the transport at once, and the credit when the request no longer waits. It also
/// says why requests wait, with [`LOAD`].
pub const FEATURE_BACKLOG: &str = "backlog";

/// The method of the message that grants credit for requests, as a varint. Its sequence number is 0.
pub const BACKLOG_CREDIT: &str = "gorums.BacklogCredit";

/// The method of the message in which an end says how long requests wait there, and why; `wire/load.rs` has its fields. Its sequence
/// number is 0.
pub const LOAD: &str = "gorums.Load";

/// The header of a response with the content of a first [`LOAD`] in base64, if the server is overloaded. So a client knows that
/// before its first call.
pub const LOAD_HEADER: &str = "gorums-load-bin";

/// The feature `short`: this end finds the call of a reply by its id alone, so replies need not repeat the method.
pub const FEATURE_SHORT: &str = "short";

/// The feature `window`: this end grants its peer a window of 4 MiB for the stream, so that the peer can keep a part of
/// it free for replies. The default window of HTTP/2 would be too small for this. [`FEATURE_BACKLOG`] makes it needless.
pub const FEATURE_WINDOW: &str = "window";

/// The header that identifies a client across its connections, and numbers its dials: `<name>-<number>`, with rising
/// numbers. A server that supports this header does not serve an older stream beside a newer one.
pub const CLIENT: &str = "gorums-client";

/// The header in which a client says that it can be called back: its id, or 0 if it has none.
pub const NODE_ID: &str = "gorums-node-id";

/// The feature `retire`: this end answers a message with the method [`RETIRE`] with one of its own, and
/// understands [`GO_AWAY`].
pub const FEATURE_RETIRE: &str = "retire";

/// The method of the message behind the last request that an end sends on a stream. Its sequence number is 0.
pub const RETIRE: &str = "gorums.Retire";

/// The method of the message with which an end that shuts down asks its peer to retire the stream. Unlike the frame GOAWAY,
/// it passes proxies. Its sequence number is 0.
pub const GO_AWAY: &str = "gorums.GoAway";

/// The method of a request with the id 0 that no server knows. The error in reply shows that a node has accepted the stream.
pub const PROBE: &str = "gorums.Probe";

/// The header with the value `1` that a server sends when it accepts a stream.
pub const ACCEPTED: &str = "gorums-accepted";

/// The same as [`CLIENT`] in the form of Go Gorums: `<name>.<number>`.
pub const STREAM: &str = "gorums-stream";

/// The header that lists the numbers of a client's older streams that still drain, separated by commas. The server does
/// not end them, and runs their requests first.
pub const DRAINING: &str = "gorums-draining";

/// The header of a response with 32 hex digits that are new each time the server starts.
pub const INSTANCE: &str = "gorums-instance";

/// The header with the node id of the server: in a request the expected one, in a response the true one.
pub const SERVER_ID: &str = "gorums-server-id";

/// The header with the cluster id of the server: in a request the expected one, in a response the true one.
pub const CLUSTER_ID: &str = "gorums-cluster-id";

/// The header beside [`ORDER_KEY`] that says who the client is: the name in the [`CLIENT`] header of its main stream.
pub const MAIN_STREAM: &str = "gorums-main-stream";

/// The header with which a client opens a further stream, for the requests with this order key.
pub const ORDER_KEY: &str = "gorums-order-key";

/// The header in which gRPC names the algorithm that compresses the sender's messages.
pub(crate) const ENCODING: &str = "grpc-encoding";

/// The header in which gRPC lists the algorithms that the sender can read.
pub(crate) const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// The method of a cancellation message.
pub const CANCEL: &str = "gorums.Cancel";

/// How the methods of all control messages begin.
pub(crate) const CONTROL: &[u8] = b"gorums.";

/// The length of the prefix of a gRPC message.
pub(crate) const PREFIX: usize = 5;

/// How much longer a reply is than its payload, at the most.
pub(crate) const fn overhead(method: &str) -> usize {
    method.len() + 4 * 11
}

/// The algorithm with which a gRPC client that sends these headers may compress its messages.
pub(crate) fn compression(headers: &http::HeaderMap) -> Option<&http::HeaderValue> {
    headers.get(&header::ENCODING).filter(|encoding| *encoding != "identity")
}

/// The headers that are looked up for each plain gRPC call. A name in a string would be parsed each time.
pub(crate) mod header {
    use http::HeaderName;

    #[cfg(feature = "grpc")]
    pub(crate) static ACCEPT_ENCODING: HeaderName = HeaderName::from_static(super::ACCEPT_ENCODING);
    pub(super) static ENCODING: HeaderName = HeaderName::from_static(super::ENCODING);
    pub(crate) static NODE_ID: HeaderName = HeaderName::from_static(super::NODE_ID);
    #[cfg(feature = "grpc")]
    pub(crate) static TIMEOUT: HeaderName = HeaderName::from_static(super::TIMEOUT);
}

/// The status of a request whose method is not known.
pub(crate) fn no_handler(method: &str) -> tonic::Status {
    tonic::Status::unimplemented(format!("no handler registered for method {method}"))
}
