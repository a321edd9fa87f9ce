//! A Go node's host disappears. An idle Go server is pinged only every five minutes, so TCP has to detect the
//! failure.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::StreamExt;
use gorums_core::{Configuration, NodeState};
use test_support::SECOND;
use test_support::soak::{alone, length, report};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::common::within;
use crate::namespaces::{self, Role, SERVERS, Servers};

const PORT: u16 = 7_101;

/// G7, with the kernel dropping the packets. A proxy cannot simulate this, because it would acknowledge
/// packets on the host's behalf.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time, and needs root"]
async fn dead_host_of_go_node_is_detected() {
    const FIGURES: &str = "a dead host: ";
    const TEST: &str = "dead_host::dead_host_of_go_node_is_detected";
    match namespaces::role() {
        Role::Server => serve().await,
        Role::Client => {
            let servers = tokio::task::spawn_blocking(|| Servers::start(TEST)).await.unwrap();
            assert_detected(&servers).await;
        }
        Role::Outside => {
            let _alone = alone().await;
            let missing = tokio::task::spawn_blocking(namespaces::missing).await.unwrap();
            assert_eq!(missing, None, "this test needs network namespaces: run it as root");
            tokio::task::spawn_blocking(|| namespaces::run_client(TEST, FIGURES)).await.unwrap();
        }
    }
}

/// Accepts streams with a Go node's HTTP/2 settings, and never sends any messages.
async fn serve() {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await.unwrap();
    tokio::spawn(async move {
        let (io, _) = listener.accept().await.unwrap();
        let mut connection =
            h2::server::Builder::new().max_frame_size(16_384).handshake::<_, bytes::Bytes>(io).await.unwrap();
        let mut streams = Vec::new();
        while let Some(Ok(stream)) = connection.accept().await {
            streams.push(stream);
        }
    });
    namespaces::serve_until_parent_ends().await;
}

async fn assert_detected(servers: &Servers) {
    let interval = length(SECOND, 10 * SECOND);
    let timeout = 3 * SECOND;
    let configuration = Configuration::builder()
        .nodes([SocketAddr::from((SERVERS, PORT)).to_string()])
        .keepalive(interval, timeout)
        .connect_lazy()
        .unwrap();
    configuration.wait_connected().await.unwrap();

    servers.drop_packets(PORT, true);
    let start = Instant::now();
    let node = configuration.node(1).unwrap();
    let mut states = node.states().filter(|state| std::future::ready(*state == NodeState::Unreachable));
    within("noticed", states.next()).await.unwrap();
    let noticed = start.elapsed();

    report(
        "a dead host",
        &format!("of a Go node, noticed after {noticed:?}, with {interval:?} and {timeout:?}"),
    );
    assert!(noticed < interval + timeout + SECOND, "noticed after {noticed:?}");
}
