//! How a server binds its TCP socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use gorums_core::{Server, ServerError};

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

#[tokio::test]
async fn bind_skips_an_address_that_is_in_use() {
    let other = TcpListener::bind(ANY_PORT).unwrap();
    let in_use = other.local_addr().unwrap();

    let server = Server::builder().bind(&[in_use, ANY_PORT][..]).await.unwrap();

    assert_ne!(server.local_addr(), in_use);
}

#[tokio::test]
async fn bind_rejects_an_empty_list_of_addresses() {
    let addresses: &[SocketAddr] = &[];

    let error = Server::builder().bind(addresses).await.unwrap_err();

    let ServerError::Bind { source, .. } = error else { panic!("{error:#}") };
    assert_eq!(source.kind(), io::ErrorKind::InvalidInput);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn system_binds_an_address_whose_zone_is_an_interface_name() {
    let system = gorums_core::System::builder().own(1).nodes(["[::1%lo]:1"]).listen("[::1%lo]:0");

    let result = system.bind().await.map(drop);

    // A host without IPv6 cannot bind this address, however it is written.
    assert_eq!(result.is_ok(), TcpListener::bind("[::1%1]:0").is_ok(), "{result:?}");
}

/// On Linux, the `hostile` tests check the listen backlog instead, because they can read the kernel's limit
/// there.
#[cfg(windows)]
#[tokio::test]
async fn bind_queues_more_connections_than_the_default_backlog() {
    /// More than Tokio's default backlog of 128, but less than the limit of 200 on desktop editions of
    /// Windows.
    const CONNECTIONS: usize = 160;

    // The server is not serving, so it accepts nothing.
    let server = Server::builder().bind(ANY_PORT).await.unwrap();

    let mut queued = Vec::new();
    for number in 1..=CONNECTIONS {
        let connecting = tokio::net::TcpStream::connect(server.local_addr());
        queued.push(crate::common::within(&format!("connection {number}"), connecting).await.unwrap());
    }
}
