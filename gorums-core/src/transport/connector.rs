//! Connectors, which open byte streams to nodes.

mod lookup;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use self::lookup::{Lookup, ask_system_resolver};
use crate::id::NodeId;
use crate::transport::{TransportError, TransportOptions, unix};
use crate::util::ordered::sort_by_key;
use crate::util::task::boxed;

/// A byte stream to or from a node.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A type-erased byte stream.
pub type BoxedIo = Box<dyn Io>;

/// Opens byte streams to nodes: over TCP by default, or over any other network.
///
/// Any closure whose future resolves to a byte stream is a connector. Node addresses can then be anything the
/// closure understands. This example uses bare paths to Unix sockets, although `unix:` addresses need no
/// connector:
///
/// ```
/// # #[cfg(unix)]
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::sync::Arc;
///
/// use futures_util::stream;
/// use gorums::{Configuration, Server};
/// use tokio::net::{UnixListener, UnixStream};
///
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path().join("node.sock");
/// # let path = path.to_str().ok_or("no text")?;
/// let listener = UnixListener::bind(path)?;
/// let accepted = stream::poll_fn(move |cx| listener.poll_accept(cx).map(|io| Some(io.map(|(io, _)| io))));
/// tokio::spawn(Server::builder().serve_with_incoming(accepted));
///
/// let connect = |path: Arc<str>| async move { UnixStream::connect(&*path).await };
/// let configuration = Configuration::builder().nodes([path]).connector(connect).connect().await?;
/// # Ok(()) }
/// # #[cfg(not(unix))] fn main() {}
/// ```
///
/// A connector does not need its own timeout: the future is dropped when the configuration's connect timeout
/// expires.
pub trait Connector: Send + Sync + 'static {
    /// Connects to a node's address, as given in the configuration.
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>>;

    /// Connects, and also returns the remote node id that this transport verified. gorums sends nothing if
    /// the id does not match the node it dialled.
    ///
    /// Override it if your transport authenticates its peers, and return an error for an unknown peer. By
    /// default, it calls [`connect`](Self::connect) and returns `None`, which leaves the server unchecked.
    fn connect_verified(
        &self,
        address: Arc<str>,
    ) -> BoxFuture<'static, io::Result<(BoxedIo, Option<NodeId>)>> {
        let connecting = self.connect(address);
        Box::pin(async { Ok((connecting.await?, None)) })
    }
}

impl<F, Fut, T> Connector for F
where
    F: Fn(Arc<str>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = io::Result<T>> + Send + 'static,
    T: Io,
{
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        let connecting = self(address);
        Box::pin(async { Ok(Box::new(connecting.await?) as BoxedIo) })
    }
}

/// Connects over TCP with `TCP_NODELAY` set. Host names are resolved on each attempt. The operating system
/// closes the connection when the node's host has been silent for 13 s. A `unix:` address leads to a Unix
/// socket instead.
///
/// A configuration without a connector behaves the same way, but lets a slow DNS lookup outlast the connect
/// timeout. It also tries another resolved address if the first hangs or reaches the wrong node. A custom
/// connector can build on this one:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), gorums::ConfigError> {
/// use std::sync::Arc;
///
/// use gorums::{Configuration, Connector, TcpConnector};
///
/// let connector = |address: Arc<str>| {
///     println!("connecting to {address}");
///     TcpConnector.connect(address)
/// };
/// let nodes = Configuration::builder().nodes(["10.0.0.1:8080"]).connector(connector).connect_lazy()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl TcpConnector {
    /// Resolves a `host:port` address, as gorums does when it dials a node.
    ///
    /// Unlike Tokio and the standard library, this accepts an IPv6 address whose zone is an interface name. Use it
    /// to bind a server to such an address:
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let addresses = gorums::TcpConnector::resolve("[fe80::1%eth0]:8080").await?;
    /// let server = gorums::Server::builder().bind(addresses.as_slice()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid, or if its host or zone is unknown.
    ///
    /// # Cancel safety
    ///
    /// This function is cancel safe.
    pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
        ask_system_resolver(address).await
    }
}

impl Connector for TcpConnector {
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        Box::pin(async move { TcpDialler::default().connect(&address, &TransportOptions::default()).await })
    }
}

/// Connects to one node over TCP or a Unix socket, keeping state between attempts.
#[derive(Default)]
pub(crate) struct TcpDialler {
    lookup: Lookup,
    /// The address of the last connection. It is cleared once the expected node has answered there.
    unconfirmed: Option<SocketAddr>,
    /// Addresses that accepted a connection but did not lead to the node, oldest failure first. They are
    /// tried last.
    suspects: Vec<SocketAddr>,
}

impl TcpDialler {
    /// Connects, and configures TCP keepalive to detect a dead host as quickly as pings would. Servers in
    /// other languages may be pinged too rarely to rely on pings alone.
    ///
    /// If this future is cancelled, the next attempt resumes its DNS lookup.
    pub(crate) fn connect<'a>(
        &'a mut self,
        address: &'a str,
        options: &'a TransportOptions,
    ) -> BoxFuture<'a, io::Result<BoxedIo>> {
        Box::pin(async move {
            if unix::is_address(address) {
                return unix::connect(address).await;
            }

            let mut addresses = self.lookup.resolve(address).await?;
            self.suspects.retain(|suspect| addresses.contains(suspect));
            sort_by_key(&mut addresses, |address| {
                self.suspects.iter().position(|suspect| suspect == address)
            });

            let (connected, stream) = connect_to_any(&addresses, &self.suspects).await?;
            self.suspects.retain(|suspect| *suspect != connected);
            self.unconfirmed = Some(connected);

            send_promptly(&stream);
            // TCP keepalive is optional, so a failure to enable it is only logged.
            if let Err(error) =
                notice_dead_host(&stream, options.keepalive_interval, options.keepalive_timeout)
            {
                tracing::debug!(address, %error, "could not enable TCP keepalive");
            }
            Ok(Box::new(stream) as BoxedIo)
        })
    }

    /// Records that the right node has answered on the last connection.
    pub(crate) fn confirm(&mut self) {
        self.unconfirmed = None;
    }

    /// Records that the last connection has failed. Unless it was confirmed, the next attempt prefers other
    /// addresses.
    pub(crate) fn record_failure(&mut self) {
        if let Some(address) = self.unconfirmed.take() {
            tracing::debug!(%address, "trying the node's other resolved addresses first");
            self.suspects.push(address);
        }
    }

    /// Ends an attempt that has timed out after `limit`, and returns its error.
    pub(crate) fn timed_out(&mut self, limit: Duration) -> TransportError {
        let error = TransportError::ConnectTimeout(limit);
        match self.lookup.timed_out(limit) {
            Some(reason) => io::Error::new(io::ErrorKind::TimedOut, format!("{error}: {reason}")).into(),
            None => error,
        }
    }
}

/// How long to wait for one address before also trying the host's next address.
const HEAD_START: Duration = Duration::from_millis(250);
/// The delay before trying the next address if that address has previously failed to lead to the node. It is
/// long enough for a distant node to answer first, but shorter than the default connect timeout.
const HEAD_START_OVER_SUSPECT: Duration = Duration::from_secs(1);

/// Connects to whichever address answers first, since some of a host's addresses may be unreachable.
async fn connect_to_any(
    addresses: &[SocketAddr],
    suspects: &[SocketAddr],
) -> io::Result<(SocketAddr, TcpStream)> {
    let mut addresses = addresses.iter().copied().peekable();
    let mut attempts = Vec::new();
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host name did not resolve to any address");

    loop {
        if let Some(address) = addresses.next() {
            attempts.push((address, boxed(connect_to(address))));
        }
        if attempts.is_empty() {
            return Err(failure);
        }

        let is_suspect_next = addresses.peek().is_some_and(|next| suspects.contains(next));
        let head_start = if is_suspect_next { HEAD_START_OVER_SUSPECT } else { HEAD_START };
        let first_to_finish = poll_fn(|cx| {
            for index in 0..attempts.len() {
                if let Poll::Ready(result) = attempts[index].1.as_mut().poll(cx) {
                    return Poll::Ready((attempts.remove(index).0, result));
                }
            }
            Poll::Pending
        });

        match timeout(head_start, first_to_finish).await {
            Ok((address, Ok(stream))) => return Ok((address, stream)),
            Ok((_, Err(error))) => failure = error,
            Err(_) => {}
        }
    }
}

/// Connects in a way that still lets a node on this host bind the connection's local port. The kernel chooses
/// that port, and may choose one that belongs to a restarting node.
async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // `SO_REUSEADDR` lets a listener bind this connection's local port. On Windows, the option has a
    // different meaning.
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    refuse_self_connection(socket.connect(address).await?)
}

/// Rejects a socket that TCP has connected to itself. This happens if nothing is listening on the dialled
/// port and the kernel picks it as the local port.
fn refuse_self_connection(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.local_addr()? != stream.peer_addr()? {
        return Ok(stream);
    }

    // A normal close would hold the port in `TIME_WAIT` for a minute.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    Err(io::Error::new(
        io::ErrorKind::ConnectionRefused,
        "nothing is listening: the socket connected to itself",
    ))
}

/// The maximum number of unsent bytes in the kernel's buffer. Requests for one order key wait behind the data
/// that other keys have buffered there.
#[cfg(any(target_os = "linux", target_os = "android"))]
const UNSENT: u32 = 256 << 10;

/// Configures the socket to send short messages immediately, instead of queueing them behind megabytes in the
/// kernel. The options only affect latency, so a failure to set one is only logged.
pub(crate) fn send_promptly(stream: &TcpStream) {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if let Err(error) = SockRef::from(stream).set_tcp_notsent_lowat(UNSENT) {
        tracing::debug!(%error, "could not set TCP_NOTSENT_LOWAT");
    }

    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "could not set TCP_NODELAY");
    }
}

/// How many probes a host may leave unanswered before it counts as dead.
const PROBES: u32 = 3;

/// Makes the kernel drop the connection once the peer has acknowledged nothing for `interval` plus `timeout`,
/// in whole seconds.
fn notice_dead_host(stream: &TcpStream, interval: Duration, timeout: Duration) -> io::Result<()> {
    // Clamp the durations to the range that kernels accept.
    let seconds = |duration: Duration| Duration::from_secs(duration.as_secs().clamp(1, 32_767));
    let idle = seconds(interval);
    let pause = seconds(timeout / PROBES);
    let socket = SockRef::from(stream);

    // TCP keepalive probes the host while no data is in flight.
    let keepalive = TcpKeepalive::new().with_time(idle);
    #[cfg(any(
        target_os = "linux",
        target_os = "android",
        target_os = "macos",
        target_os = "freebsd",
        windows
    ))]
    let keepalive = keepalive.with_interval(pause).with_retries(PROBES);
    socket.set_tcp_keepalive(&keepalive)?;

    // The user timeout applies while data is in flight. On other systems, only pings detect that data is not
    // arriving.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket.set_tcp_user_timeout(Some(idle + PROBES * pause))?;
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;

    use socket2::{Domain, Socket, Type};

    use super::*;

    #[tokio::test]
    async fn finds_working_address_after_unreachable_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let live = listener.local_addr().unwrap();

        // A socket that is not listening refuses connections. One with a full backlog leaves them hanging,
        // like a firewall.
        let sockets = [(); 2].map(|()| Socket::new(Domain::IPV4, Type::STREAM, None).unwrap());
        let [refused, silent] = sockets.each_ref().map(|socket| {
            socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
            socket.local_addr().unwrap().as_socket().unwrap()
        });
        sockets[1].listen(0).unwrap();
        let connect = || std::net::TcpStream::connect_timeout(&silent, Duration::from_millis(50)).ok();
        let _full: Vec<_> = std::iter::from_fn(connect).collect();

        let addresses = [refused, silent, live];
        let (_, stream) =
            timeout(Duration::from_secs(2), connect_to_any(&addresses, &[])).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), live);

        let error = connect_to_any(&[refused], &[]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn self_connection_is_rejected_and_frees_its_port() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let own = socket.local_addr().unwrap();

        let error = refuse_self_connection(socket.connect(own).await.unwrap()).unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        TcpSocket::new_v4().unwrap().bind(own).unwrap();
    }

    #[tokio::test]
    async fn rotates_addresses_until_node_is_confirmed() {
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let lookup = Lookup::new(move |_| Box::pin(async move { Ok(addresses.to_vec()) }));
        let mut dialler = TcpDialler { lookup, ..TcpDialler::default() };

        for (expected, is_node) in [(0, false), (1, false), (2, false), (0, false), (1, true), (1, true)] {
            dialler.connect("node:1", &TransportOptions::default()).await.unwrap();
            assert_eq!(dialler.unconfirmed, Some(addresses[expected]));
            if is_node {
                dialler.confirm();
            }
            dialler.record_failure();
        }
    }

    #[tokio::test]
    async fn tcp_keepalive_matches_ping_settings() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let second = Duration::from_secs(1);

        for (interval, timeout, expected) in [
            (10 * second, 3 * second, (10, 1, 13)),
            (30 * second, 10 * second, (30, 3, 39)),
            (second / 10, second / 10, (1, 1, 4)),
            (Duration::MAX, Duration::MAX, (32_767, 32_767, 4 * 32_767)),
        ] {
            notice_dead_host(&stream, interval, timeout).unwrap();

            let socket = SockRef::from(&stream);
            let actual = [
                Some(socket.tcp_keepalive_time().unwrap()),
                Some(socket.tcp_keepalive_interval().unwrap()),
                socket.tcp_user_timeout().unwrap(),
            ];
            let (idle, pause, limit) = expected;
            assert_eq!(actual, [idle, pause, limit].map(|seconds| Some(seconds * second)), "{interval:?}");
            assert_eq!(socket.tcp_keepalive_retries().unwrap(), PROBES);
        }
    }
}
