//! The transport: any [byte stream](Io), and HTTP/2 over it.
//!
//! Another network is another byte stream: a [`Connector`] makes those to nodes, and the server takes
//! [those that it gets](crate::Incoming). HTTP/2 gives each of them its streams and their windows.
//!
//! Straight on the `h2` crate, below tonic's codec: a batch of messages is one DATA frame, what is received
//! is handed on as it is, and it is known what has left the queues. `docs/design.md` has the
//! reasons.

mod activity;
#[cfg(feature = "_mount")]
mod body;
mod certificates;
mod connection;
mod connector;
mod duplex;
mod error;
mod headers;
mod hop;
mod keepalive;
mod lean;
mod revocation;
mod security;
mod sink;
mod status;
#[cfg(feature = "_tls")]
pub(crate) mod tls;

use std::time::Duration;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Request, Version};

pub(crate) use self::activity::{Activity, watch};
pub use self::certificates::PeerCertificates;
pub(crate) use self::connection::{AcceptedStream, ClientConnection, ServerConnection};
pub use self::connector::{BoxedIo, Connector, Io, TcpConnector};
pub(crate) use self::connector::{TcpDialler, send_promptly};
pub(crate) use self::duplex::{Duplex, Received};
pub(crate) use self::error::{TransportError, WrongServer};
pub(crate) use self::hop::Hop;
use self::keepalive::{Delivery, Keepalive, SharedTraffic};
pub(crate) use self::keepalive::{PingPolicy, Traffic};
pub(crate) use self::lean::LeanStream;
use self::lean::{Side, Socket};
pub(crate) use self::revocation::Revocation;
pub(crate) use self::security::{ClientSecurity, Pins, Secured, ServerSecurity, Unsecured};
pub(crate) use self::status::{grpc_response, write_status};
#[cfg(feature = "grpc")]
pub(crate) use self::{headers::prepare as prepare_headers, status::write_status_within};
use crate::id::NodeId;
use crate::wire;

/// The window of each stream: how much may be on its way, or wait for a busy handler.
const STREAM_WINDOW: u32 = 4 << 20;
/// The window of all streams of a client together. Requests wait on the first one only, as the others carry no calls back.
const CONNECTION_WINDOW: u32 = 2 * STREAM_WINDOW;
/// What is sent on one stream waits for at most one such frame of each other.
pub(crate) const MAX_FRAME: u32 = 256 << 10;
/// How much h2 keeps for a peer that does not read: a batch, and what is kept free for replies.
const SEND_BUFFER: usize = 2 << 20;
/// h2 counts 256 bytes less its size for each small DATA frame that waits to be read, and closes the
/// connection when this is used up. A Go peer sends each message as a frame of its own, so a full stream
/// window of its smallest messages, of some 20 bytes, has to fit.
const SMALL_FRAME_BUDGET: usize = 64 << 20;
/// The headers that a client takes from a server: a status has some kilobytes of text at the most.
const MAX_RESPONSE_HEADERS: u32 = 64 << 10;

/// How many calls a gRPC client may cancel before the server has looked at them, as it does when they time out in a stall. More
/// count as a flood, and end the connection. It is the default of `max_streams`.
const MAX_UNSEEN_RESETS: usize = 1024;
/// A call that is refused at once may still have data on its way. h2 counts such data as an error of the client, and closes the
/// connection at the 1,025th, unless it still remembers the stream. So it remembers this many, for this long.
const MAX_REMEMBERED_RESETS: usize = 1 << 16;
const RESET_MEMORY: Duration = Duration::from_secs(4);
/// h2 expires resets on the real clock, so they must never expire in a simulation. Their number must then be unlimited too.
#[cfg(feature = "testing")]
const SIMULATED_RESET_MEMORY: Duration = Duration::MAX;

/// The settings of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransportOptions {
    /// A ping is sent this often, unless the connection is busy.
    pub(crate) keepalive_interval: Duration,
    /// A connection whose peer does not answer a ping for so long is dead.
    pub(crate) keepalive_timeout: Duration,
    /// The longest message that is accepted, in bytes.
    pub(crate) max_message_size: usize,
    /// The largest metadata that is accepted, of a stream and of each message, counted as HTTP/2 counts headers.
    pub(crate) max_metadata_size: usize,
    /// While so many handlers of a stream run, released or not, no more are started.
    pub(crate) max_concurrent_requests: usize,
    /// [Lean frames](lean) are offered to the peer.
    pub(crate) lean_frames: bool,
}

impl Default for TransportOptions {
    fn default() -> Self {
        Self {
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(3),
            max_message_size: 4 << 20,
            max_metadata_size: 16 << 10,
            max_concurrent_requests: 1024,
            lean_frames: true,
        }
    }
}

/// Opens streams over a connection.
#[derive(Clone)]
pub(crate) struct Streams {
    requests: h2::client::SendRequest<bytes::Bytes>,
    socket: Socket,
    traffic_of_order_keys: SharedTraffic,
}

impl Streams {
    /// Opens a node stream with these headers.
    pub(crate) fn open(
        &mut self,
        address: &str,
        security: &ClientSecurity,
        headers: HeaderMap,
    ) -> Result<Duplex, TransportError> {
        // Addresses of other networks than TCP need not be authorities, and the server does not look at them.
        let authority = address.parse().unwrap_or_else(|_| Authority::from_static("localhost"));
        let scheme = if security.is_plain() { "http" } else { "https" };
        let uri = http::Uri::builder().scheme(scheme).authority(authority);
        let uri = uri.path_and_query(wire::NODE_STREAM).build()?;
        let mut request = Request::post(uri).version(Version::HTTP_2).body(())?;
        let shared_traffic =
            headers.contains_key(wire::ORDER_KEY).then(|| self.traffic_of_order_keys.clone());
        *request.headers_mut() = headers;
        let announced = request.headers_mut();
        headers::prepare(announced)?;
        announced.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        announced.insert(http::header::TE, HeaderValue::from_static("trailers"));
        announced.entry(http::header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        announced.insert(wire::FEATURES, HeaderValue::from_static(OFFERED_FEATURES));
        let (response, sink) = self.requests.send_request(request, false)?;
        let lean = self.socket.stream(sink.stream_id().as_u32());
        Ok(Duplex::opened(sink, response, lean, shared_traffic))
    }

    /// Waits until the last stream is open, which it is not while the server takes no more of them.
    pub(crate) async fn ready(self) -> Result<(), TransportError> {
        Ok(self.requests.ready().await.map(drop)?)
    }
}

/// A new connection. It has to be polled for anything to happen.
pub(crate) struct Connected {
    pub(crate) streams: Streams,
    /// Boxed, as it is large and moves through the futures of dialling and running, each of which would have room for it.
    pub(crate) connection: Box<ClientConnection>,
    pub(crate) certificates: Option<PeerCertificates>,
}

/// Starts HTTP/2 over a byte stream to a node.
pub(crate) async fn connect(
    io: BoxedIo,
    node: NodeId,
    address: &str,
    security: &ClientSecurity,
    options: &TransportOptions,
    policy: PingPolicy,
) -> Result<Connected, TransportError> {
    let (io, activity) = watch(io, security.is_plain());
    let Secured { io, certificates } = security.secure(io, address, node).await?;
    let (socket, io) = Socket::new(io, Side::Client, options.lean_frames);
    let mut builder = h2::client::Builder::new();
    #[cfg(feature = "testing")]
    if crate::probe::observer().is_some() {
        builder.reset_stream_duration(SIMULATED_RESET_MEMORY).max_concurrent_reset_streams(usize::MAX);
    }
    let (requests, mut connection) = builder
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .max_send_buffer_size(SEND_BUFFER)
        .data_frame_budget(SMALL_FRAME_BUDGET)
        .max_header_list_size(MAX_RESPONSE_HEADERS)
        .enable_push(false)
        .handshake(io)
        .await?;
    let pings = connection.ping_pong().expect("a new connection has its pings");
    let mut keepalive = Keepalive::new(pings, activity, options, Some(policy));
    let traffic_of_order_keys = keepalive.other_traffic.insert(SharedTraffic::default()).clone();
    let streams = Streams { requests: requests.clone(), socket: socket.clone(), traffic_of_order_keys };
    let connection = connection::Client::new(connection, requests);
    Ok(Connected { streams, connection: ClientConnection::new(connection, socket, keepalive), certificates })
}

const USER_AGENT: &str = concat!("gorums-rust/", env!("CARGO_PKG_VERSION"));

/// What this end offers in either direction.
const OFFERED_FEATURES: &str = "cancel,end,short,window,retire,credit,backlog";

/// What a server offers to the client behind this hop. Clients of earlier releases take `window` for the size of their own
/// hop's window, and send no request through a smaller one.
pub(crate) fn offered_features(hop: &Hop) -> HeaderValue {
    let is_direct = hop.has_full_window();
    HeaderValue::from_static(if is_direct {
        OFFERED_FEATURES
    } else {
        "cancel,end,short,retire,credit,backlog"
    })
}

/// Whether a peer's headers announce a feature.
pub(crate) fn announces(headers: &HeaderMap, feature: &str) -> bool {
    lists(headers, wire::FEATURES, feature)
}

/// Whether a header with items that are separated by commas has this item.
pub(crate) fn lists(headers: &HeaderMap, name: impl http::header::AsHeaderName, item: &str) -> bool {
    let has_item = |list: &str| list.split(',').any(|listed| listed.trim() == item);
    headers.get_all(name).iter().any(|value| value.to_str().is_ok_and(has_item))
}

/// Accepts a connection over a byte stream that is secured.
///
/// A server that answers ordinary gRPC clients passes the interval and the timeout of their pings. The client counts as one of
/// them until [`treat_as_node`](ServerConnection::treat_as_node) is called.
pub(crate) async fn accept(
    io: BoxedIo,
    activity: Activity,
    max_streams: u32,
    options: &TransportOptions,
    grpc_keepalive: Option<(Duration, Duration)>,
) -> Result<Box<ServerConnection>, TransportError> {
    // The windows of all streams may be full of requests that wait, and none must keep another one from receiving.
    let window = STREAM_WINDOW.saturating_mul(max_streams).clamp(CONNECTION_WINDOW, i32::MAX as u32);
    let (mut io, mut builder, mut grpc_client) = (io, h2::server::Builder::new(), None);
    if let Some(times) = grpc_keepalive.filter(|_| cfg!(feature = "grpc")) {
        builder
            .max_pending_accept_reset_streams(MAX_UNSEEN_RESETS)
            .max_concurrent_reset_streams(MAX_REMEMBERED_RESETS)
            .reset_stream_duration(RESET_MEMORY);
        let delivery = Delivery::default();
        io = delivery.count_writes(io);
        grpc_client = Some((delivery, times));
    }
    #[cfg(feature = "testing")]
    if crate::probe::observer().is_some() {
        builder.reset_stream_duration(SIMULATED_RESET_MEMORY).max_concurrent_reset_streams(usize::MAX);
    }
    let (socket, io) = Socket::new(io, Side::Server { max_streams }, options.lean_frames);
    let mut connection = builder
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(window)
        .max_frame_size(MAX_FRAME)
        .max_send_buffer_size(SEND_BUFFER)
        .data_frame_budget(SMALL_FRAME_BUDGET)
        .max_concurrent_streams(max_streams)
        .max_header_list_size(u32::try_from(options.max_metadata_size).unwrap_or(u32::MAX))
        .handshake(io)
        .await?;
    let pings = connection.ping_pong().expect("a new connection has its pings");
    let mut keepalive = Keepalive::new(pings, activity, options, None);
    if let Some((delivery, times)) = grpc_client {
        keepalive.set_peer(times, Some(delivery));
    }
    Ok(ServerConnection::new(connection, socket, keepalive))
}
