//! The names of a node stream's headers, optional features and control messages.
//!
//! They are public only for this project's tests and benchmarks, and may change in any release.

/// The path of the gRPC method that carries a node stream.
pub const NODE_STREAM: &str = "/stream.Gorums/NodeStream";

/// The request and response header that lists optional features, separated by commas. A response with both
/// this header and a status rejects the stream: no request on it was handled. A status without this header
/// may also end a stream on which requests were handled.
pub const FEATURES: &str = "gorums-features";

/// The `cancel` feature: an abandoned request is followed by a [`CANCEL`] message with the same id.
pub const FEATURE_CANCEL: &str = "cancel";

/// The method name for a cancellation message.
pub const CANCEL: &str = "gorums.Cancel";

/// The `end` feature: a streaming call's replies end with a message whose status is OK.
pub const FEATURE_END: &str = "end";

/// The `credit` feature: each streaming call has its own flow control. This end grants credit as it reads
/// replies, and its handlers wait for credit.
pub const FEATURE_CREDIT: &str = "credit";

/// The `backlog` feature: requests use separate flow-control credit, so those waiting for their turn do not
/// block other messages. Each end starts with 4 MiB. A request costs its length, including the prefix, and
/// the last one may overdraw the credit. The receiver releases the transport window immediately, and returns
/// the credit once the request stops waiting. It also reports why requests are waiting, with [`LOAD`].
pub const FEATURE_BACKLOG: &str = "backlog";

/// The method name for the message that grants credit for requests, as a varint. Its sequence number is 0.
pub const BACKLOG_CREDIT: &str = "gorums.BacklogCredit";

/// The method name for the message that reports how long requests wait at its sender, and why. See
/// `wire/load.rs` for the fields. The message has sequence number 0.
pub const LOAD: &str = "gorums.Load";

/// The response header in which an overloaded server sends an initial [`LOAD`] in base64, so that a client
/// learns of the overload before its first call.
pub const LOAD_HEADER: &str = "gorums-load-bin";

/// The `short` feature: this end matches replies to calls by id alone, so replies need not repeat the method.
pub const FEATURE_SHORT: &str = "short";

/// The header that identifies a client across connections and numbers its connection attempts:
/// `<name>-<number>`, with increasing numbers. A server that supports this header does not serve an older
/// stream alongside a newer one.
///
/// A client picks a different random name for each node. If all nodes saw the same name, one node could
/// impersonate the client and end the client's stream to another node.
pub const CLIENT: &str = "gorums-client";

/// The header with which a client announces that it accepts callbacks. The value is its id, or 0 if it has
/// none.
pub const NODE_ID: &str = "gorums-node-id";

/// The `retire` feature: this end answers a [`RETIRE`] message with one of its own, and understands
/// [`GO_AWAY`].
pub const FEATURE_RETIRE: &str = "retire";

/// The method name for the message that follows a sender's last request on a stream. Its sequence number
/// is 0.
pub const RETIRE: &str = "gorums.Retire";

/// The method name for the message that asks the peer to retire the stream during shutdown. Unlike a GOAWAY
/// frame, it passes through proxies. Its sequence number is 0.
pub const GO_AWAY: &str = "gorums.GoAway";

/// A method that no server implements, requested with id 0. The error reply confirms that a node has accepted
/// the stream.
///
/// An older Go server sends no response headers before its first message. If the server's HTTP/2 settings
/// match grpc-go's, the client treats the stream as accepted once the server answers a ping. If they match
/// neither grpc-go nor a Rust node, a proxy may have answered the ping, so the client calls this method. It also
/// does so after headers that do not accept the stream, and after the server has rejected an earlier stream.
pub const PROBE: &str = "gorums.Probe";

/// The header that a server sets to `1` when it accepts a stream.
pub const ACCEPTED: &str = "gorums-accepted";

/// The header that names a client's stream: `<name>.<number>`. It comes from a draft specification of Gorums
/// for Go, so Go clients may not send it. Rust clients send it along with [`CLIENT`], which takes precedence.
pub const STREAM: &str = "gorums-stream";

/// The header that lists the numbers of a client's older streams that are still draining, separated by
/// commas. The server keeps them open and runs their requests first.
pub const DRAINING: &str = "gorums-draining";

/// The response header containing 32 hex digits that change each time the server starts.
pub const INSTANCE: &str = "gorums-instance";

/// The header with the server's node id: the expected id in a request, and the actual id in a response.
pub const SERVER_ID: &str = "gorums-server-id";

/// The header with the server's cluster id: the expected id in a request, and the actual id in a response.
pub const CLUSTER_ID: &str = "gorums-cluster-id";

/// The request header that asks a server to reject the stream if it has no cluster id, and will not learn
/// one. Without it, such a server accepts a stream that has a [`CLUSTER_ID`].
pub const NEEDS_CLUSTER: &str = "gorums-needs-cluster";

/// The header sent with [`ORDER_KEY`] to identify the client. It repeats the name from the main stream's
/// [`CLIENT`] header.
///
/// Without this header, the server could not tell which streams belong to one client, because a proxy may put
/// several clients on one connection, or spread one client over several connections.
pub const MAIN_STREAM: &str = "gorums-main-stream";

/// The header with which a client opens an additional stream for requests with the given order key.
pub const ORDER_KEY: &str = "gorums-order-key";
