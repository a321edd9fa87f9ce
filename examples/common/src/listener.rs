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
    if let Ok(parsed) = address.parse::<SocketAddr>()
        && parsed.ip() == Ipv6Addr::UNSPECIFIED
        && TcpSocket::new_v6().is_err()
    {
        return listen((Ipv4Addr::UNSPECIFIED, parsed.port()).into());
    }

    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "could not resolve to any address");
    for resolved in TcpConnector::resolve(address).await? {
        match listen(resolved) {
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
