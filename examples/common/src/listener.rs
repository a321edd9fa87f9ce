//! Binds a node's listening sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use gorums::TcpConnector;
use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog, which the operating system caps at its own maximum. It is set here because gorums
/// cannot raise it on Windows once the socket is listening.
const BACKLOG: u32 = i32::MAX.unsigned_abs();

/// Listens on `host:port`.
///
/// On Linux, `[::]` accepts both IPv4 and IPv6 connections. If the kernel has no IPv6 support, this binds to
/// `0.0.0.0` instead, so that one Kubernetes manifest works in every cluster.
///
/// # Errors
///
/// The address is invalid or cannot be bound.
///
/// # Cancel safety
///
/// This function is cancel safe.
pub async fn bind(address: &str) -> io::Result<TcpListener> {
    bind_any(&resolve(address).await?)
}

/// Returns the addresses that [`bind`] tries for `host:port`, in order.
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(parsed) = address.parse::<SocketAddr>()
        && parsed.ip() == Ipv6Addr::UNSPECIFIED
        && TcpSocket::new_v6().is_err()
    {
        return Ok(vec![(Ipv4Addr::UNSPECIFIED, parsed.port()).into()]);
    }
    TcpConnector::resolve(address).await
}

/// Listens on the first of `addresses` that can be bound.
pub(crate) fn bind_any(addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "could not resolve to any address");
    for &address in addresses {
        match listen(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Let a restarted node bind its port immediately. Skip this on Windows, where `SO_REUSEADDR` allows
    // binding a port that is in use.
    #[cfg(not(windows))]
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
