//! Binds a node's listening sockets.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket};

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
        return TcpListener::bind((Ipv4Addr::UNSPECIFIED, parsed.port())).await;
    }

    TcpListener::bind(address).await
}
