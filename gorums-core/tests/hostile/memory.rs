//! While a peer's stream is open, the server holds at most a small multiple of the stream's window in memory
//! for it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use gorums_core::wire::{CANCEL, Entry, Envelope, RpcStatus};
use gorums_core::{CallType, Method, Server};
use test_support::SECOND;
use test_support::soak::{length, report, resident_bytes};
use tokio::sync::Barrier;

use crate::common::{Test, Text, answering, soon, within};
use crate::fixture::{Fixture, total_allocated_bytes};
use crate::peer::{ECHO, HIGH_BIT, Peer, Stream, message, open, request};
use crate::stopwatch::alone;

/// Opens a stream whose first request holds the turn forever, so that all later requests wait.
async fn with_hung_handler(fixture: &Fixture) -> (Peer, Stream) {
    let seen = || fixture.service.seen.texts.lock().unwrap().iter().any(|text| text == "hang");
    let (peer, mut stream) = open(fixture.address, &[("gorums-features", "cancel")]).await;
    stream.send(message(&request(1, ECHO, "hang"))).await;
    soon("the first request", 10 * SECOND, seen).await;
    (peer, stream)
}

/// Sends `bytes` repeatedly until the server stops reading, and asserts that the server's memory grows by at
/// most `limit`.
async fn assert_memory_bounded(attack: &str, limit: u64, rounds: usize, bytes: impl Fn(u64) -> Bytes) {
    let fixture = Fixture::start().await;
    let (peer, mut stream) = with_hung_handler(&fixture).await;

    let before = resident_bytes();
    let mut sent = 0;
    let mut peak = 0;
    for round in 0..rounds as u64 {
        let chunk = bytes(round);
        let len = chunk.len();
        let left = stream.send_some(chunk).await;
        sent += len - left.len();

        if let (Some(before), Some(now)) = (before, resident_bytes()) {
            peak = peak.max(now.saturating_sub(before));
        }
        if !left.is_empty() {
            break;
        }
    }

    report(attack, &format!("{} KiB sent, {} KiB kept at most", sent >> 10, peak >> 10));
    assert!(peak <= limit, "{attack}: {peak} bytes kept of {sent}");

    peer.close().await;
    fixture.finish(attack).await;
}

/// Requests that are cancelled immediately do not pile up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn cancelled_requests_use_bounded_memory() {
    assert_memory_bounded("requests and cancellations", 24 << 20, length(200, 2_000), |round| {
        let mut batch = BytesMut::new();
        for id in round * 2_000 + 2..(round + 1) * 2_000 + 2 {
            batch.extend_from_slice(&message(&request(id, ECHO, "x")));
            let cancel = Envelope { message_seq_no: id, method: CANCEL.into(), ..Envelope::default() };
            batch.extend_from_slice(&message(&cancel));
        }
        batch.freeze()
    })
    .await;
}

/// Even an empty message counts against the window, so the window eventually fills up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn empty_messages_use_bounded_memory() {
    assert_memory_bounded("empty messages", 256 << 20, length(100, 1_000), |_| Bytes::from(vec![0; 500_000]))
        .await;
}

/// A small queued request does not keep alive the buffer that it shared with a large message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn small_requests_do_not_retain_adjacent_large_replies() {
    assert_memory_bounded("small requests between large replies", 32 << 20, length(600, 6_000), |round| {
        let mut batch = BytesMut::new();
        // Both messages go in the same frame.
        let junk = Envelope { payload: vec![7; 500_000].into(), ..request(HIGH_BIT | 9, ECHO, "") };
        batch.extend_from_slice(&message(&junk));
        batch.extend_from_slice(&message(&request(round + 2, ECHO, "x")));
        batch.freeze()
    })
    .await;
}

/// A small queued request does not keep alive the large cancelled requests that arrived with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn small_requests_do_not_retain_adjacent_cancelled_requests() {
    assert_memory_bounded("small requests between cancelled ones", 32 << 20, length(600, 6_000), |round| {
        let mut batch = BytesMut::new();
        let large = 4 * round + 2;
        let small = 4 * round + 3;
        let payload = vec![7; 500_000].into();
        batch.extend_from_slice(&message(&Envelope { payload, ..request(large, ECHO, "") }));
        batch.extend_from_slice(&message(&request(small, ECHO, "x")));
        let cancel = Envelope { message_seq_no: large, method: CANCEL.into(), ..Envelope::default() };
        batch.extend_from_slice(&message(&cancel));
        batch.freeze()
    })
    .await;
}

/// A small queued request does not keep alive the large rejected requests that arrived with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn small_requests_do_not_retain_adjacent_rejected_requests() {
    assert_memory_bounded("small requests between rejected ones", 32 << 20, length(600, 6_000), |round| {
        let mut batch = BytesMut::new();
        let entry = vec![Entry { key: "x-trace".into(), value: vec![b'x'; 200_000].into() }];
        batch.extend_from_slice(&message(&request(2 * round + 2, ECHO, "x")));
        batch.extend_from_slice(&message(&Envelope { entry, ..request(2 * round + 3, ECHO, "x") }));
        batch.freeze()
    })
    .await;
}

/// If a client never reads, the server buffers a bounded number of replies and then stops reading from it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn unread_replies_use_bounded_memory() {
    let fixture = Fixture::start().await;
    let (peer, mut stream) = open(fixture.address, &[]).await;
    stream.assert_served().await;

    let before = resident_bytes();
    let text = "x".repeat(1_000);
    let mut batch = BytesMut::new();
    for id in 0..1_000 {
        batch.extend_from_slice(&message(&request(id, "test.Test.Unknown", &text)));
        batch.extend_from_slice(&message(&request(id, ECHO, &text)));
    }

    let mut sent = 0;
    for _ in 0..length(100, 1_000) {
        let left = stream.send_some(batch.clone().freeze()).await;
        sent += batch.len() - left.len();
        if !left.is_empty() {
            break;
        }
    }

    assert!(sent < 32 << 20, "the server kept reading: {sent} bytes");
    if let (Some(before), Some(now)) = (before, resident_bytes()) {
        let kept = now.saturating_sub(before);
        report("unread replies", &format!("{} KiB sent, {} KiB kept", sent >> 10, kept >> 10));
        assert!(kept < 64 << 20, "{kept} bytes");
    }

    peer.close().await;
    fixture.finish("unread replies").await;
}

/// A client reconnects repeatedly while a handler from its first stream hangs. Only the newest stream waits
/// for that handler, and once the newest stream closes, the server no longer lists the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn streams_waiting_for_an_older_stream_do_not_pile_up() {
    const HOLD: Method<Text, Text> = Method::prost("test.Test.Hold", CallType::Rpc);
    // The handler waits on the barrier twice: once to signal that it has started, and once for permission to
    // return.
    let barrier = Arc::new(Barrier::new(2));
    let holding = answering(&HOLD, barrier.clone(), |barrier, _, request| async move {
        barrier.wait().await;
        barrier.wait().await;
        Ok(request)
    });
    let fixture = Fixture::with(|server| server.add_service(holding)).await;

    let reconnect = async |fixture: &Fixture, first: usize, count: usize| {
        for dial in first..first + count {
            let name = format!("mallory-{dial}");
            let (peer, mut stream) =
                open(fixture.address, &[("gorums-node-id", "0"), ("gorums-client", &name)]).await;
            stream.headers().await.unwrap();
            peer.close().await;
        }
    };

    let name = [("gorums-client", "mallory-0")];
    let (peer, mut hung) = open(fixture.address, &name).await;
    hung.send(message(&request(1, HOLD.name(), ""))).await;
    within("the first request", barrier.wait()).await;

    reconnect(&fixture, 1, 200).await;
    // At most four streams remain: the healthy clients' two, and the attacker's first and newest.
    soon("superseded streams are closed", 10 * SECOND, || fixture.server.stats().streams <= 4).await;
    assert_eq!(fixture.server.stats().handlers, 1, "the first handler should still be running");
    soon("the attacker is no longer a client", 10 * SECOND, || fixture.server.clients().len() == 1).await;

    within("the first handler", barrier.wait()).await;
    peer.close().await;
    fixture.finish("streams that wait for an older one").await;
}

/// An empty metadata entry or detail takes two bytes on the wire, but many times more once it is decoded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn errors_with_many_empty_parts_do_not_amplify_memory() {
    const PARTS: usize = 1 << 20;

    // Healthy clients would add their own allocations.
    let _alone = alone().await;
    let server = Server::builder().add_service(Test::new(1)).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr();
    let handle = server.handle();
    tokio::spawn(server.serve());
    let (peer, mut stream) = open(address, &[]).await;

    let mut ratios = Vec::new();
    for (entries, details) in [(PARTS, 0), (0, PARTS)] {
        let status = RpcStatus { code: 2, details: vec![Bytes::new(); details], ..RpcStatus::default() };
        let entry = vec![Entry::default(); entries];
        let error = message(&Envelope { status: Some(status), entry, ..request(HIGH_BIT | 1, ECHO, "") });

        let before = total_allocated_bytes();
        stream.send(error.clone()).await;
        stream.assert_served().await;
        ratios.push((total_allocated_bytes() - before) / error.len());
    }

    assert!(ratios.iter().all(|ratio| *ratio < 10), "allocated {ratios:?} times their length");

    peer.close().await;
    handle.shutdown().await;
}
