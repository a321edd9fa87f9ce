//! Connections that stay silent, or that speak something other than HTTP/2.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::testing::Network;
use gorums_core::{Configuration, Connector, Server, ServerStats};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use test_support::soak::length;
use test_support::{MS, SECOND};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::{ECHO, OnNode, Test, number, soon};
use crate::fixture::{Fixture, wait_for_connections};
use crate::raw::{PREFACE, Raw, SETTINGS, frame};
use crate::stopwatch::alone;

/// Returns how many more connections this process can open. Each one takes two file descriptors.
fn spare_connections() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let limit = line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(1_024);
    let open = std::fs::read_dir("/proc/self/fd").map_or(64, Iterator::count);
    (limit - open.min(limit)).saturating_sub(200) / 2
}

/// Returns `count`, or the number of connections that can still be opened if that is lower.
fn up_to(count: usize) -> usize {
    let spare = spare_connections();
    if spare < count {
        println!(
            "using {spare} instead of {count} connections because file descriptors are limited: see `ulimit -n`"
        );
    }
    count.min(spare)
}

/// Opens `count` connections in small batches, so that they do not overflow the kernel's listen backlog.
async fn connect(address: SocketAddr, count: usize) -> Vec<Raw> {
    let mut connections = Vec::new();
    while connections.len() < count {
        let batch = (count - connections.len()).min(50);
        connections.extend(join_all((0..batch).map(|_| Raw::connect(address))).await);
    }
    connections
}

/// Simulates all clients reconnecting to a restarted node. The kernel drops connections that do not fit in
/// the listen backlog, and their clients retry only after a second.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: floods a node"]
async fn listen_backlog_absorbs_connection_burst() {
    let _alone = alone().await;
    let most: usize =
        std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap().trim().parse().unwrap();
    let given = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let bound = Server::builder().bind("127.0.0.1:0").await.unwrap();

    // Neither server is running, so nothing is accepted. A closed connection keeps its place in the backlog.
    for server in [bound, Server::builder().with_listener(given).unwrap()] {
        for number in 1..=most.min(1_000) {
            let connecting = tokio::net::TcpStream::connect(server.local_addr());
            crate::common::within(&format!("connection {number}"), connecting).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn half_open_connections_are_closed_after_handshake_timeout() {
    let handshake = length(3, 5) * SECOND;
    let fixture = Fixture::with(|server| server.handshake_timeout(handshake)).await.counting_allocations();
    let most = up_to(length(400, 10_000));
    fixture
        .survives("half-open connections", [most, most], async |fixture, count| {
            let silent = connect(fixture.address, count).await;

            // While the silent connections are open, other clients can still connect and make calls.
            wait_for_connections(&fixture.server, 2 + count).await;
            let one_more =
                Configuration::builder().node(1, fixture.address.to_string()).connect_lazy().unwrap();
            one_more.nodes()[0].rpc(&ECHO, number(0)).await.unwrap();
            one_more.close().await;

            join_all(silent.into_iter().map(|raw| raw.drained(handshake + 10 * SECOND))).await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn connections_that_go_silent_after_preface_are_closed() {
    let fixture = Fixture::start().await.counting_allocations();
    let most = up_to(length(200, 10_000));
    fixture
        .survives("silence after the preface", [most, most], async |fixture, count| {
            let mut silent = connect(fixture.address, count).await;
            let greeting = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
            for raw in &mut silent {
                raw.write(&greeting).await;
            }
            join_all(silent.into_iter().map(|raw| raw.drained(13 * SECOND))).await;
        })
        .await;
}

/// Runs in memory with a paused clock, so that both the number of connections and the timing are exact.
#[tokio::test(start_paused = true)]
#[ignore = "slow: floods a node"]
async fn ten_thousand_silent_connections_are_closed_on_time() {
    let _alone = alone().await;
    let network = Network::new();
    let server = Server::builder().add_service(Test::new(1)).with_incoming(network.listen("node:1"));
    let handle = server.handle();
    let serving = tokio::spawn(server.serve());
    let healthy =
        Configuration::builder().nodes(["node:1"]).connector(network.clone()).connect_lazy().unwrap();

    let calls = async {
        for call in 0_u64.. {
            healthy.nodes()[0].rpc(&ECHO, number(call)).await.unwrap();
            tokio::time::sleep(10 * MS).await;
        }
    };

    let attacks = async {
        // A complete preface with a `SETTINGS` frame counts as activity, so it restarts the timeout for the
        // first ping.
        let greeting = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
        for (first_bytes, closed_after) in
            [(&[][..], 5 * SECOND), (&PREFACE[..7], 5 * SECOND), (&greeting[..], 6 * SECOND)]
        {
            let mut silent = Vec::new();
            for _ in 0..10_000 {
                let mut io = network.connect("node:1".into()).await.unwrap();
                io.write_all(first_bytes).await.unwrap();
                silent.push(io);
            }

            let start = tokio::time::Instant::now();
            soon("all are open", 20 * SECOND, || handle.stats().connections == 10_001).await;
            for io in &mut silent {
                while io.read_u8().await.is_ok() {}
            }
            let took = start.elapsed();
            assert!(took <= closed_after + 200 * MS, "closed after {took:?}");

            let mut healthy_only = ServerStats::default();
            healthy_only.connections = 1;
            healthy_only.streams = 1;
            healthy_only.named_clients = 1;
            soon("all are gone", 20 * SECOND, || handle.stats() == healthy_only).await;
        }
    };

    tokio::select! {
        () = calls => {}
        () = attacks => {}
    }

    assert_eq!(healthy.nodes()[0].stats().connections, 1);
    healthy.close().await;
    handle.shutdown().await;
    serving.await.unwrap().unwrap();
}

/// Returns random input that is not a valid HTTP/2 preface.
fn garbage(rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = vec![0; rng.random_range(24..4_096)];
    rng.fill_bytes(&mut bytes);
    match rng.random_range(0..4) {
        0 => b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        // The start of a TLS handshake.
        1 => [&[22, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &bytes].concat(),
        2 => [&PREFACE[..20], &bytes].concat(),
        _ => bytes,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn garbage_instead_of_preface_closes_connection() {
    let fixture = Fixture::start().await;
    fixture
        .survives(
            "garbage instead of the preface",
            length([250, 1_000], [2_500, 10_000]),
            async |fixture, count| {
                let mut rng = StdRng::seed_from_u64(1);
                for _ in 0..count {
                    let mut raw = Raw::connect(fixture.address).await;
                    raw.write(&garbage(&mut rng)).await;
                    raw.drained(3 * SECOND).await;
                }
            },
        )
        .await;
}

/// Sends random frames. The server processes the valid ones, and closes the connection at the first invalid
/// one, or at the latest when its ping goes unanswered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn garbage_after_preface_closes_connection() {
    let fixture = Fixture::start().await;
    fixture
        .survives(
            "garbage after the preface",
            length([250, 1_000], [2_500, 10_000]),
            async |fixture, count| {
                let mut rng = StdRng::seed_from_u64(2);
                for _ in 0..count {
                    let mut raw = Raw::greet(fixture.address).await;
                    for _ in 0..rng.random_range(1..20) {
                        let mut payload = vec![0; rng.random_range(0..300)];
                        rng.fill_bytes(&mut payload);
                        let kind = rng.random_range(0..12);
                        let stream = rng.random_range(0..9);
                        if !raw.write(&frame(kind, rng.random(), stream, &payload)).await {
                            break;
                        }
                    }

                    let _ = raw.io.shutdown().await;
                    raw.drained(Duration::from_secs(4)).await;
                }
            },
        )
        .await;
}
