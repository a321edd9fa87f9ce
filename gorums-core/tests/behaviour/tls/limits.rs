//! Tests a server's limits on metadata, requests, streams and idle connections.

use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{Code, Connector, MetadataMap};
use test_support::{Ca, Log};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use tracing::Level;

use crate::common::{ECHO, NOTE, OnNode, Test, eventually, number, spawn, text};
use crate::tls::fixture::{Fixture, failure};

fn metadata(entries: usize, len: usize) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    for _ in 0..entries {
        metadata.append("x-trace", "x".repeat(len).parse().unwrap());
    }
    metadata
}

#[tokio::test(start_paused = true)]
async fn rejects_oversized_request_metadata() {
    let fixture = Fixture::new(|builder| builder, |builder| builder).await;
    let node = fixture.healthy();

    // In addition to its value, each entry counts 7 bytes for its key, 4 for its encoding and 32 of fixed
    // overhead. The deadline takes some space too.
    for (entries, len, fits) in [(1, 16_000, true), (1, 16_384, false), (350, 0, true), (400, 0, false)] {
        let call = node.rpc(&ECHO, text("x")).metadata(metadata(entries, len));
        match call.await {
            Ok(_) => assert!(fits, "{entries} of {len}"),
            Err(error) => {
                assert!(!fits, "{error}");
                assert_eq!(error.status().unwrap().code(), Code::OutOfRange);
                assert!(error.to_string().contains("larger than the limit of 16384 bytes"), "{error}");
            }
        }
    }

    // An oversized one-way message is dropped, and the next request is still handled.
    node.unicast(&NOTE, number(7)).metadata(metadata(400, 0)).await.unwrap();
    node.rpc(&ECHO, text("x")).await.unwrap();
    assert_eq!(node.stats().connections, 1);
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn rejects_oversized_connection_metadata() {
    let mut fixture = Fixture::new(|builder| builder.max_metadata_size(1000), |builder| builder).await;

    let reported = "the configuration's metadata is larger than the server's `max_metadata_size`";
    let refused = fixture.configure(|builder| builder.metadata(metadata(1, 1000)));
    let error = fixture.undisturbed(failure(refused.node(1).unwrap())).await;
    assert!(format!("{error:#}").contains(reported), "{error}");

    // HTTP/2 closes the whole connection for metadata that is far beyond the limit.
    for len in [10_000, 200_000, 3_000_000] {
        let refused = fixture.configure(|builder| builder.metadata(metadata(1, len)));
        let error = fixture.undisturbed(failure(refused.node(1).unwrap())).await;
        assert!(format!("{error:#}").contains(&format!("{reported} of 1000 bytes")), "{len}: {error:#}");
    }

    let fits = fixture.configure(|builder| builder.metadata(metadata(1, 300)));
    fits.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap();
    let call = fits.node(1).unwrap().rpc(&ECHO, text("x")).metadata(metadata(1, 1000));
    assert_eq!(call.await.unwrap_err().status().unwrap().code(), Code::OutOfRange);

    drop((refused, fits));
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn raised_metadata_limit_admits_large_connection_metadata() {
    let server = |_| gorums_core::Server::builder().add_service(Test::new(1)).max_metadata_size(1 << 20);
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configure(|builder| builder.metadata(metadata(1, 500_000))).unwrap();

    configuration.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn full_server_is_reported_at_both_ends() {
    let (log, _guard) = Log::capture(Level::WARN);
    let server = |_| gorums_core::Server::builder().add_service(Test::new(1)).max_connections(2);
    let mut cluster = Cluster::in_memory(1, server).await;
    let clients = [(); 3].map(|()| cluster.configure(|builder| builder).unwrap());

    let mut errors = Vec::new();
    for client in &clients {
        errors.extend(client.node(1).unwrap().rpc(&ECHO, text("x")).await.err());
    }

    assert_eq!(errors.len(), 1, "{errors:?}");
    assert!(format!("{:#}", errors[0]).contains("`max_connections`"), "{errors:?}");
    assert_eq!(log.take_lines("`max_connections`").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn max_concurrent_requests_limits_running_handlers() {
    let test = Test::new(1);
    let service = test.clone();
    let mut cluster = Cluster::in_memory(1, move |_| {
        gorums_core::Server::builder().add_service(service.clone()).max_concurrent_requests(3)
    })
    .await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();

    let calls: Vec<_> = (0..9).map(|_| node.rpc(&ECHO, text("release-sleep:1000")).send()).collect();
    sleep(Duration::from_millis(500)).await;

    for expected in [3, 6, 9] {
        assert_eq!(test.seen.texts.lock().unwrap().len(), expected);
        assert_eq!(cluster.server(1).unwrap().stats().handlers, 3);
        sleep(Duration::from_secs(1)).await;
    }

    for call in calls {
        call.await.unwrap();
    }
    cluster.finish().await;
}

/// Opens a raw byte stream to the server at `node1:1`.
async fn dial(network: &gorums_core::testing::Network) -> gorums_core::BoxedIo {
    network.connect("node1:1".into()).await.unwrap()
}

/// Starts a server on an in-memory network, with or without TLS.
fn start_server(
    tls: bool,
) -> (gorums_core::testing::Network, gorums_core::ServerHandle, tokio::task::JoinHandle<()>) {
    let network = gorums_core::testing::Network::new();
    let mut builder = gorums_core::Server::builder().add_service(Test::new(1));
    if tls {
        builder = builder.tls(Ca::new("ca").server(&["node1"]));
    }
    let server = builder.with_incoming(network.listen("node1:1"));
    let handle = server.handle();
    let serving = spawn(async move { server.serve().await.unwrap() });
    (network, handle, serving)
}

/// Writes `sent` to the connection, and returns how long the server takes to close it.
async fn time_until_closed(io: &mut gorums_core::BoxedIo, sent: &[u8]) -> Duration {
    let start = Instant::now();
    io.write_all(sent).await.unwrap();
    let mut received = Vec::new();
    let _ = io.read_to_end(&mut received).await;
    start.elapsed()
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

#[tokio::test(start_paused = true)]
async fn stalled_connections_are_closed_after_timeout() {
    let hello = [0x16, 3, 1, 2, 0];
    let begun = [PREFACE, SETTINGS].concat();
    for (tls, sent) in [
        (false, &b""[..]),
        (false, &PREFACE[..10]),
        // The client starts HTTP/2 and then goes silent. After 6 s, the server detects that the client is not
        // answering pings.
        (false, &begun),
        (true, &b""[..]),
        (true, &hello),
    ] {
        let (network, handle, serving) = start_server(tls);
        let mut io = dial(&network).await;
        let took = time_until_closed(&mut io, sent).await;

        let bound = Duration::from_secs(5)..Duration::from_millis(6100);
        assert!(bound.contains(&took), "{took:?} for {sent:?}, TLS {tls}");

        drop(io);
        handle.abort().await;
        serving.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn silent_client_does_not_delay_shutdown() {
    for tls in [false, true] {
        let (network, handle, serving) = start_server(tls);
        let _silent = dial(&network).await;
        eventually("the connection", || handle.stats().connections == 1).await;

        let start = Instant::now();
        handle.shutdown().await;
        assert_eq!(start.elapsed(), Duration::ZERO, "TLS {tls}");
        serving.await.unwrap();
    }
}

/// The server briefly drains a rejected client's input, because closing with unread data could discard the
/// TLS alert that explains the rejection.
#[tokio::test(start_paused = true)]
async fn rejected_connection_is_drained_briefly_before_closing() {
    let (network, handle, serving) = start_server(true);
    let mut io = dial(&network).await;

    io.write_all(PREFACE).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    io.write_all(&vec![0; 1 << 20]).await.unwrap();

    let mut alert = Vec::new();
    io.read_to_end(&mut alert).await.unwrap();
    assert_eq!(alert.first(), Some(&0x15), "{alert:?}");
    assert_eq!(handle.stats().connections, 1);

    sleep(Duration::from_millis(600)).await;
    assert_eq!(handle.stats().connections, 0);

    handle.abort().await;
    serving.await.unwrap();
}

/// Only node streams keep a connection open. Requests for other paths do not.
#[tokio::test(start_paused = true)]
async fn unimplemented_requests_do_not_keep_connection_open() {
    let (network, handle, serving) = start_server(false);
    let (mut requests, connection) = h2::client::handshake(dial(&network).await).await.unwrap();

    let start = Instant::now();
    let send_requests = async {
        loop {
            sleep(Duration::from_secs(1)).await;
            let request = http::Request::post("http://node1:1/test.Test/Echo");
            let request = request.header("content-type", "application/grpc").body(()).unwrap();
            let Ok((response, _)) = requests.send_request(request, true) else { break };
            let Ok(response) = response.await else { break };
            assert_eq!(response.headers()["grpc-status"], "12");
        }
    };

    let _ = tokio::join!(connection, send_requests);
    assert!(start.elapsed() < Duration::from_secs(7), "{:?}", start.elapsed());
    handle.abort().await;
    serving.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn max_streams_is_advertised_to_client() {
    let network = gorums_core::testing::Network::new();
    let server = gorums_core::Server::builder().max_streams(3).with_incoming(network.listen("node1:1"));
    let handle = server.handle();
    let serving = spawn(async move { server.serve().await.unwrap() });

    let (_requests, mut connection) = h2::client::handshake(dial(&network).await).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(1), &mut connection).await;

    assert!(ended.is_err(), "the connection should stay open");
    assert_eq!(connection.max_concurrent_send_streams(), 3);

    handle.abort().await;
    serving.await.unwrap();
}

/// A healthy client keeps working while 10,000 other connections stall in the TLS handshake.
#[tokio::test(start_paused = true)]
async fn half_open_connections_do_not_affect_other_clients() {
    let ca = Ca::new("ca");
    let network = gorums_core::testing::Network::new();
    let builder = gorums_core::Server::builder().add_service(Test::new(1)).tls(ca.server(&["node1"]));
    let server = builder.with_incoming(network.listen("node1:1"));
    let handle = server.handle();
    let serving = spawn(async move { server.serve().await.unwrap() });

    let configuration = gorums_core::Configuration::builder()
        .nodes(["node1:1"])
        .connector(network.clone())
        .tls(ca.client())
        .connect()
        .await
        .unwrap();
    let node = configuration.node(1).unwrap();

    let mut open = Vec::new();
    for index in 0..10_000 {
        let mut io = dial(&network).await;
        io.write_all(&[0x16, 3, 1, 2, 0]).await.unwrap();
        open.push(io);
        if index % 100 == 0 {
            node.rpc(&ECHO, text("x")).timeout(Duration::from_secs(1)).await.unwrap();
        }
    }

    assert!(handle.stats().connections > 9_000, "{:?}", handle.stats());
    sleep(Duration::from_secs(7)).await;
    node.rpc(&ECHO, text("x")).await.unwrap();
    assert_eq!(handle.stats().connections, 1);
    assert_eq!(node.stats().connections, 1);

    drop(open);
    configuration.close().await;
    handle.shutdown().await;
    serving.await.unwrap();
}
