//! The wire format: what one message on a node stream looks like.
//!
//! A node stream is a gRPC bidirectional stream (`/stream.Gorums/NodeStream`). Each gRPC message is one
//! [`Envelope`] behind the usual prefix of five bytes: a 0 (not compressed) and the length, big-endian.
//! The format is that of Go Gorums. Two additions are invisible to it: the remaining time of a request
//! travels as the metadata entry `grpc-timeout`, and what both ends have announced with the header
//! [`FEATURES`] may be used on the stream.

mod envelope;
mod message;
mod messages;
mod timeout;

pub(crate) use self::envelope::{Any, Outline, encode, encode_status};
pub use self::envelope::{DecodeError, Entry, Envelope, RpcStatus};
pub(crate) use self::message::Message;
pub use self::messages::{Cut, FrameError, Messages};
#[cfg(feature = "grpc")]
pub(crate) use self::timeout::{TIMEOUT, parse as parse_timeout};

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

/// The feature `short`: this end finds the call of a reply by its id alone, so replies need not repeat the method.
pub const FEATURE_SHORT: &str = "short";

/// The feature `window`: this end grants its peer a window of 4 MiB for the stream, so that the peer can keep a part of
/// it free for replies. The default window of HTTP/2 would be too small for this.
pub const FEATURE_WINDOW: &str = "window";

/// The header that identifies a client across its connections, and numbers its dials: `<name>-<number>`, with rising
/// numbers. A server that supports this header does not serve an older stream beside a newer one.
pub const CLIENT: &str = "gorums-client";

/// The header in which a client says that it can be called back: its id, or 0 if it has none.
pub const NODE_ID: &str = "gorums-node-id";

/// The header with which a client opens a further stream over a connection, for the requests with this order key. The client is
/// the one that has opened the first stream.
pub const ORDER_KEY: &str = "gorums-order-key";

/// The method of a cancellation message.
pub const CANCEL: &str = "gorums.Cancel";

/// The length of the prefix of a gRPC message.
pub(crate) const PREFIX: usize = 5;

/// How much longer a reply is than its payload, at the most.
pub(crate) const fn overhead(method: &str) -> usize {
    method.len() + 4 * 11
}

/// The status of a request whose method is not known.
pub(crate) fn no_handler(method: &str) -> RpcStatus {
    RpcStatus::from_status(&tonic::Status::unimplemented(format!(
        "no handler registered for method {method}"
    )))
}
