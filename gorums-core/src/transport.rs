//! The transport: any [byte stream](Io), and HTTP/2 over it.
//!
//! Another network is another byte stream: a [`Connector`] makes those to nodes, and the server takes
//! [those that it gets](crate::Incoming). HTTP/2 gives each of them its streams and their windows.
//!
//! Straight on the `h2` crate, below tonic's codec: a batch of messages is one DATA frame, what is received
//! is handed on as it is, and it is known what has left the queues. `docs/decisions/http2-on-h2.md` has the
//! reasons.

mod activity;
mod certificates;
mod connection;
mod connector;
mod duplex;
mod keepalive;
mod lean;
mod security;
#[cfg(feature = "tls")]
pub(crate) mod tls;

use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Request, Version};

pub(crate) use self::activity::{Activity, watch};
pub use self::certificates::PeerCertificates;
pub(crate) use self::connection::{ClientConnection, Opened, ServerConnection};
pub use self::connector::{BoxedIo, Connector, Io, TcpConnector};
pub(crate) use self::connector::{connect_tcp, send_promptly};
pub(crate) use self::duplex::{Duplex, Received};
use self::keepalive::Keepalive;
pub(crate) use self::keepalive::{PingPolicy, Traffic};
pub(crate) use self::lean::LeanStream;
use self::lean::{Side, Socket};
pub(crate) use self::security::{ClientSecurity, Secured, ServerSecurity, Unsecured};
use crate::error::Source;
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

/// Why a connection could not be made, or ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransportError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The stream was to be opened over a connection that could not be made.
    #[error("{0}")]
    Unconnected(Source),
    #[error("no connection within {0:?}")]
    ConnectTimeout(Duration),
    #[error("no stream for this order key within {0:?}; does the server's `max_streams` allow so many keys?")]
    NoMoreStreams(Duration),
    #[error("the client did not complete the handshake within {0:?}")]
    HandshakeTimeout(Duration),
    #[error("the connection had no node stream for {0:?}")]
    Unused(Duration),
    #[cfg(feature = "tls")]
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error(transparent)]
    Http2(#[from] h2::Error),
    #[error("the server has no node stream (HTTP status {0}); is it a gorums server?")]
    NotGorums(http::StatusCode),
    #[error("the server refused the node stream: {0}")]
    Refused(String),
    /// Before its first message, which need not be before it has handled requests: a Go server has no headers to send
    /// until then.
    #[error("the server ended the node stream: {0}")]
    EndedBy(String),
    #[error("the peer closed the stream")]
    Ended,
    #[error("the client has opened a newer stream")]
    Superseded,
    #[error("no answer to a keepalive ping within {0:?}")]
    KeepaliveTimeout(Duration),
    #[error(transparent)]
    Frame(#[from] wire::FrameError),
    #[error(transparent)]
    Message(#[from] wire::DecodeError),
    #[error("the address is not valid in an HTTP request")]
    Address(#[from] http::Error),
}

impl TransportError {
    /// The cause of the errors of calls. One from the operating system is passed on as it is, so that users can look for
    /// an [`std::io::Error`] in the chain of causes.
    pub(crate) fn into_source(self) -> Source {
        match self {
            Self::Io(error) => Arc::new(error),
            error => Arc::new(error),
        }
    }

    /// The same for an error that is still needed: only its text is kept.
    pub(crate) fn to_source(&self) -> Source {
        Arc::new(std::io::Error::other(self.to_string()))
    }

    /// The peer has answered with something else than a node stream.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::NotGorums(_) | Self::Refused(_) | Self::EndedBy(_))
    }

    /// The peer is certain to have taken no request, although some were sent.
    pub(crate) fn took_nothing(&self) -> bool {
        match self {
            Self::NotGorums(status) => is_about_head(*status),
            Self::Refused(_) => true,
            _ => false,
        }
    }

    /// What a client whose messages cannot be read is told.
    pub(crate) fn status(&self) -> Option<tonic::Status> {
        match self {
            Self::Frame(error @ wire::FrameError::TooLong { .. }) => {
                Some(tonic::Status::resource_exhausted(error.to_string()))
            }
            Self::Frame(error) => Some(tonic::Status::internal(error.to_string())),
            Self::Message(error) => Some(tonic::Status::internal(error.to_string())),
            _ => None,
        }
    }

    /// The peer wants fewer keepalive pings, as a gRPC server with an enforcement policy does.
    pub(crate) fn is_too_many_pings(&self) -> bool {
        matches!(self, Self::Http2(error) if error.is_go_away()
            && error.is_remote()
            && error.reason() == Some(h2::Reason::ENHANCE_YOUR_CALM))
    }
}

/// Opens streams over a connection.
#[derive(Clone)]
pub(crate) struct Streams {
    requests: h2::client::SendRequest<bytes::Bytes>,
    socket: Socket,
}

impl Streams {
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
    let (requests, mut connection) = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .max_send_buffer_size(SEND_BUFFER)
        .data_frame_budget(SMALL_FRAME_BUDGET)
        .max_header_list_size(MAX_RESPONSE_HEADERS)
        .enable_push(false)
        .handshake(io)
        .await?;
    let keepalive =
        connection.ping_pong().map(|pings| Keepalive::new(pings, activity, options).with_policy(policy));
    let streams = Streams { requests, socket: socket.clone() };
    Ok(Connected { streams, connection: ClientConnection::new(connection, socket, keepalive), certificates })
}

/// What a client opens a node stream with.
pub(crate) struct Opening<'a> {
    pub(crate) address: &'a str,
    pub(crate) security: &'a ClientSecurity,
    /// What the user has given.
    pub(crate) headers: &'a HeaderMap,
    /// Tells this client's streams from those of others.
    pub(crate) opened_by: HeaderValue,
    pub(crate) role: Role,
}

/// What a node stream is for.
pub(crate) enum Role {
    /// The first one of a connection, with the client's id if it can be called back.
    Main(Option<HeaderValue>),
    /// Requests with this order key.
    Ordered(u8),
}

/// Opens a node stream over a connection that has room for one more.
pub(crate) fn open(streams: &mut Streams, opening: Opening<'_>) -> Result<Duplex, TransportError> {
    let Opening { address, security, headers, opened_by, role } = opening;
    // Addresses of other networks than TCP need not be authorities, and the server does not look at them.
    let authority = address.parse().unwrap_or_else(|_| Authority::from_static("localhost"));
    let uri = http::Uri::builder().scheme(security.scheme()).authority(authority);
    let uri = uri.path_and_query(wire::NODE_STREAM).build()?;
    let mut request = Request::post(uri).version(Version::HTTP_2).body(())?;
    *request.headers_mut() = headers.clone();
    let announced = request.headers_mut();
    announced.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    announced.insert(http::header::TE, HeaderValue::from_static("trailers"));
    announced.insert(http::header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
    announced.insert(wire::FEATURES, HeaderValue::from_static(OFFERED_FEATURES));
    announced.insert(wire::CLIENT, opened_by);
    match role {
        Role::Main(Some(claim)) => drop(announced.insert(wire::NODE_ID, claim)),
        Role::Main(None) => {}
        Role::Ordered(key) => drop(announced.insert(wire::ORDER_KEY, u16::from(key).into())),
    }
    let (response, sink) = streams.requests.send_request(request, false)?;
    let lean = streams.socket.stream(sink.stream_id().as_u32());
    Ok(Duplex::opened(sink, response, lean))
}

const USER_AGENT: &str = concat!("gorums-rust/", env!("CARGO_PKG_VERSION"));

/// What this end offers in either direction.
pub(crate) const OFFERED_FEATURES: &str = "cancel,end,short,window";

/// Whether an HTTP status says that a request was turned away for its head, which is before its body is handed to anybody.
/// Others may be a proxy's that has waited for the node in vain.
fn is_about_head(status: http::StatusCode) -> bool {
    use http::StatusCode as Http;
    matches!(
        status,
        Http::UNAUTHORIZED
            | Http::FORBIDDEN
            | Http::NOT_FOUND
            | Http::METHOD_NOT_ALLOWED
            | Http::UNSUPPORTED_MEDIA_TYPE
            | Http::REQUEST_HEADER_FIELDS_TOO_LARGE
    )
}

/// Whether a peer's headers announce a feature.
pub(crate) fn announces(headers: &HeaderMap, feature: &str) -> bool {
    let lists = headers.get_all(wire::FEATURES).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|announced| announced.trim() == feature)
}

/// Accepts a connection over a byte stream that is secured.
pub(crate) async fn accept(
    io: BoxedIo,
    activity: Activity,
    max_streams: u32,
    options: &TransportOptions,
) -> Result<Box<ServerConnection>, TransportError> {
    // The windows of all streams may be full of requests that wait, and none must keep another one from receiving.
    let window = STREAM_WINDOW.saturating_mul(max_streams).clamp(CONNECTION_WINDOW, i32::MAX as u32);
    let (socket, io) = Socket::new(io, Side::Server { max_streams }, options.lean_frames);
    let mut connection = h2::server::Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(window)
        .max_frame_size(MAX_FRAME)
        .max_send_buffer_size(SEND_BUFFER)
        .data_frame_budget(SMALL_FRAME_BUDGET)
        .max_concurrent_streams(max_streams)
        .max_header_list_size(u32::try_from(options.max_metadata_size).unwrap_or(u32::MAX))
        .handshake(io)
        .await?;
    let keepalive = connection.ping_pong().map(|pings| Keepalive::new(pings, activity, options));
    Ok(ServerConnection::new(connection, socket, keepalive))
}
