//! Incoming connections, and the listeners that accept them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::{Stream, StreamExt};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream, ToSocketAddrs, lookup_host};
use tokio::runtime::Handle;

use crate::error::ServerError;
use crate::id::NodeId;
use crate::transport::{BoxedIo, Io, PeerCertificates, TcpConnector, send_promptly, unix};

/// The listen backlog, which the kernel clamps to its own limit (`net.core.somaxconn` on Linux). Tokio and
/// the standard library ask for only 128, and each client beyond that would be delayed by a second or more.
const BACKLOG: i32 = i32::MAX;

/// An accepted connection: a byte stream and its remote address, if any.
///
/// TCP and Unix streams convert to this type; wrap other transports yourself. On the client side, a
/// [`Connector`](crate::Connector) opens these connections. See its documentation for an example of both
/// sides.
///
/// A server does not pause after an error that affects only one connection, such as `ConnectionReset`. If
/// your stream of connections dials out, give it its own backoff.
///
/// ```
/// let (near, far) = tokio::io::duplex(64 << 10);
/// let connection = gorums::Incoming::new(near, None);
/// ```
pub struct Incoming {
    pub(crate) io: BoxedIo,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) verified: Option<PeerCertificates>,
}

impl Incoming {
    /// Wraps any byte stream and its remote address.
    pub fn new(io: impl Io, address: Option<SocketAddr>) -> Self {
        Self { io: Box::new(io), address, verified: None }
    }

    /// Declares that your transport has authenticated the client as `node`; `None` means the client is not a
    /// node. The server treats this like a certificate, and rejects a claim to be any other member. The
    /// server's own mutual TLS, if configured, takes precedence.
    #[must_use]
    pub fn verified_as(self, node: Option<NodeId>) -> Self {
        Self { verified: Some(PeerCertificates::verified(node)), ..self }
    }

    /// Returns the byte stream, for use with another kind of server.
    pub fn into_io(self) -> BoxedIo {
        self.io
    }
}

impl_debug! { Incoming, |incoming| address = incoming.address }

impl From<TcpStream> for Incoming {
    fn from(stream: TcpStream) -> Self {
        let address = stream.peer_addr().ok();
        send_promptly(&stream);
        Self::new(stream, address)
    }
}

#[cfg(unix)]
impl From<tokio::net::UnixStream> for Incoming {
    fn from(stream: tokio::net::UnixStream) -> Self {
        Self::new(stream, None)
    }
}

impl From<tokio::io::DuplexStream> for Incoming {
    fn from(stream: tokio::io::DuplexStream) -> Self {
        Self::new(stream, None)
    }
}

/// A listener on an address in the form that a configuration accepts: `host:port` or `unix:path`.
pub(crate) struct Listener {
    pub(crate) connections: Pin<Box<dyn Stream<Item = io::Result<Incoming>> + Send + Sync>>,
    /// `None` for a Unix socket.
    pub(crate) local_addr: Option<SocketAddr>,
}

impl Listener {
    pub(crate) async fn bind(address: &str) -> Result<Self, ServerError> {
        let cannot_listen = |error| ServerError::bind(address, error);
        if unix::is_address(address) {
            return Self::bind_unix(address).await.map_err(cannot_listen);
        }

        let resolved = TcpConnector::resolve(address).await.map_err(cannot_listen)?;
        Ok(TcpIncoming::bind(resolved.as_slice(), address).await?.into())
    }

    #[cfg(unix)]
    async fn bind_unix(address: &str) -> io::Result<Self> {
        let listener = unix::listen(address).await?;
        // If this fails, the listener keeps its current backlog.
        let _ = SockRef::from(&listener).listen(BACKLOG);

        let accept =
            move |cx: &mut Context<'_>| listener.poll_accept(cx).map_ok(|(io, _)| io.into()).map(Some);
        Ok(Self { connections: Box::pin(futures_util::stream::poll_fn(accept)), local_addr: None })
    }

    #[cfg(not(unix))]
    fn bind_unix(_: &str) -> impl Future<Output = io::Result<Self>> {
        std::future::ready(Err(io::Error::new(io::ErrorKind::Unsupported, unix::UNSUPPORTED)))
    }
}

impl From<TcpIncoming> for Listener {
    fn from(incoming: TcpIncoming) -> Self {
        let local_addr = Some(incoming.address);
        Self { connections: Box::pin(incoming.map(|io| io.map(Into::into))), local_addr }
    }
}

/// A stream of accepted TCP connections. Converts from a Tokio or standard library listener.
#[derive(Debug)]
pub struct TcpIncoming {
    listener: TcpListener,
    address: SocketAddr,
}

impl TcpIncoming {
    /// Resolves `address`, and listens on the first result that can be bound. `given` is how the address
    /// appears in the error if resolution fails.
    pub(crate) async fn bind(address: impl ToSocketAddrs, given: &str) -> Result<Self, ServerError> {
        let resolved = lookup_host(&address).await.map_err(|error| ServerError::bind(given, error))?;
        let resolved: Vec<_> = resolved.collect();

        let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "could not resolve to any address");
        for &address in &resolved {
            match Self::listen(address) {
                Ok(incoming) => return Ok(incoming),
                Err(error) => last_error = error,
            }
        }

        let tried: Vec<_> = resolved.iter().map(SocketAddr::to_string).collect();
        Err(ServerError::bind(&tried.join(", "), last_error))
    }

    /// Binds like [`TcpListener::bind`], but sets the maximum backlog up front, because Windows cannot raise
    /// it later.
    fn listen(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Let a restarted node rebind its port immediately. On Windows, this option would also allow binding
        // a port that is in use.
        #[cfg(not(windows))]
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;

        let listener = socket.listen(BACKLOG.unsigned_abs())?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address })
    }

    /// Wraps a listener that is already bound.
    pub(crate) fn of(listener: impl TryInto<Self, Error = io::Error>) -> Result<Self, ServerError> {
        listener.try_into().map_err(|error| ServerError::bind("the given listener", error))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl TryFrom<TcpListener> for TcpIncoming {
    type Error = io::Error;

    fn try_from(listener: TcpListener) -> io::Result<Self> {
        let address = listener.local_addr()?;
        // If this fails, or is ignored as on Windows, the listener keeps its current backlog.
        let _ = SockRef::from(&listener).listen(BACKLOG);
        Ok(Self { listener, address })
    }
}

impl TryFrom<std::net::TcpListener> for TcpIncoming {
    type Error = io::Error;

    /// Fails outside a Tokio runtime.
    fn try_from(listener: std::net::TcpListener) -> io::Result<Self> {
        // Return an error here, because `from_std` would panic without a runtime.
        Handle::try_current().map_err(io::Error::other)?;

        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)?.try_into()
    }
}

impl Stream for TcpIncoming {
    type Item = io::Result<TcpStream>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.listener.poll_accept(cx).map(|accepted| Some(accepted.map(|(stream, _)| stream)))
    }
}
