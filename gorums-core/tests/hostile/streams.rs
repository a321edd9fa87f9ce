//! Streams that are not node streams, or that claim another node's identity.

use gorums_core::Code;
use http::Method;
use test_support::SECOND;
use test_support::soak::length;

use crate::common::{ECHO as ECHO_METHOD, OnNode, number, soon, within};
use crate::fixture::Fixture;
use crate::peer::{Ended, Peer, open};

const FEW: [usize; 2] = [250, 1_000];
const MANY: [usize; 2] = [5_000, 20_000];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn unknown_paths_and_http_methods_are_rejected() {
    // The attacker opens a node stream only at the very end, so keep its connection from timing out on a slow
    // machine.
    let fixture = Fixture::with(|server| server.idle_timeout(3_600 * SECOND)).await;
    fixture
        .survives("other paths and methods", length(FEW, MANY), async |fixture, count| {
            let mut peer = Peer::connect(fixture.address).await;
            let long = format!("/{}", "x".repeat(10_000));
            for turn in 0..count {
                let path = ["/", "/stream.Gorums/Other", "/grpc.health.v1.Health/Check", &long][turn % 4];
                let mut stream = peer.request(&Method::POST, path, &[]).await;
                assert_eq!(stream.headers().await.unwrap().status, 415);

                let grpc = [("content-type", "application/grpc")];
                let mut stream = peer.request(&Method::POST, path, &grpc).await;
                let head = stream.headers().await.unwrap();
                let status = tonic::Status::from_header_map(&head.headers).unwrap();
                assert_eq!(head.status.as_u16(), 200);
                assert_eq!(status.code(), Code::Unimplemented);

                let mut stream = peer.request(&Method::GET, gorums_core::wire::NODE_STREAM, &[]).await;
                assert_eq!(stream.headers().await.unwrap().status, 405);
            }

            // The connection can still carry a node stream.
            peer.open(&[]).await.assert_served().await;
            peer.close().await;
        })
        .await;
}

/// A peer with a zero or malformed id is treated like any other client: the server assigns it an id for
/// callbacks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn peer_with_invalid_node_id_is_an_ordinary_client() {
    let fixture = Fixture::start().await;
    fixture
        .survives("invalid node ids", length([50, 200], MANY), async |fixture, count| {
            for turn in 0..count {
                let id = ["0", "", "x", "-1", "4294967296", "00", "\u{e4}"][turn % 7];
                let name = "n".repeat(turn % 200);
                let (peer, mut stream) =
                    open(fixture.address, &[("gorums-node-id", id), ("gorums-client", &name)]).await;
                stream.assert_served().await;

                let clients = fixture.server.clients();
                assert_eq!(clients.len(), 2, "{id}: {clients}");
                assert!(clients.node_ids().all(|id| id.get() >= 1 << 20), "{id}: {clients}");
                assert!(fixture.server.peers().is_empty());

                peer.close().await;
                soon("gone", 10 * SECOND, || fixture.server.clients().len() == 1).await;
            }
        })
        .await;
}

/// The server is node 1 in a system of nodes 1 to 3, and node 2 is healthy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn false_node_id_claims_do_not_disturb_other_members() {
    let fixture = Fixture::with(|server| server.membership(1, 1..=3).unwrap()).await;
    let (two, mut healthy) = open(fixture.address, &[("gorums-node-id", "2")]).await;
    healthy.assert_served().await;
    let peers = |fixture: &Fixture| {
        fixture.server.peers().node_ids().map(gorums_core::NodeId::get).collect::<Vec<_>>()
    };

    for _ in 0..length(50, 1_000) {
        for id in ["1", "4", "1048575", "1048576", "4294967295"] {
            let (peer, mut stream) = open(fixture.address, &[("gorums-node-id", id)]).await;
            // The peer is served like any other, but cannot be called back, because its claim may be false.
            stream.assert_served().await;
            assert_eq!(peers(&fixture), [1, 2], "while a peer claims to be {id}");
            assert_eq!(fixture.server.clients().len(), 1, "while a peer claims to be {id}");
            peer.close().await;
        }
        healthy.assert_served().await;
    }

    // The server treats the most recent peer that claims to be node 3 as that node. Without certificates, it
    // cannot tell which claim is genuine.
    let (three, mut first) = open(fixture.address, &[("gorums-node-id", "3")]).await;
    first.assert_served().await;
    let node = fixture.server.peers().node(3).unwrap().clone();
    let call = node.rpc(&ECHO_METHOD, number(1)).send();

    let (other, mut second) = open(fixture.address, &[("gorums-node-id", "3")]).await;
    second.assert_served().await;
    assert_eq!(peers(&fixture), [1, 2, 3]);

    // The older peer has not announced its last request, so the server cannot confirm that it has read them all.
    let end = first.end().await;
    assert!(
        matches!(&end, Ended::Status(status) if status.code() == Code::Unavailable),
        "the older stream: {end:?}"
    );
    within("the call on the older stream", call).await.unwrap_err();

    // Closing the older connection does not affect the newer one.
    three.close().await;
    soon("gone", 10 * SECOND, || fixture.server.stats().connections == 4).await;
    second.assert_served().await;
    assert_eq!(peers(&fixture), [1, 2, 3]);

    other.close().await;
    healthy.assert_served().await;
    two.close().await;
    soon("peers", 10 * SECOND, || peers(&fixture) == [1]).await;
    fixture.finish("false node ids").await;
}

/// A stream can supersede only streams with the same client name, so a peer cannot disconnect a client whose
/// name it does not know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn stale_stream_cannot_supersede_newer_one_with_same_client_name() {
    let fixture = Fixture::start().await;
    fixture
        .survives("client names", length([50, 200], MANY), async |fixture, count| {
            let mut peer = Peer::connect(fixture.address).await;
            for dial in 0..count {
                let newest = format!("{:032x}.0-{}", 7, u64::MAX);
                let late = format!("{:032x}.0-{dial}", 7);

                let mut served = peer.open(&[("gorums-client", &newest)]).await;
                served.assert_served().await;

                let mut refused = peer.open(&[("gorums-client", &late)]).await;
                let error = refused.headers().await.unwrap_err();
                assert_eq!(error.reason(), Some(h2::Reason::REFUSED_STREAM));

                served.assert_served().await;
                served.sink.send_reset(h2::Reason::CANCEL);
                soon("gone", 10 * SECOND, || fixture.server.stats().streams == 2).await;
            }
            peer.close().await;
        })
        .await;
}
