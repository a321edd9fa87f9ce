//! Messages that no well-behaved node would send, on an otherwise valid stream.

use bytes::{BufMut, Bytes, BytesMut};
use gorums_core::Code;
use gorums_core::wire::{CANCEL, Entry, Envelope, RpcStatus};
use prost::Message;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use test_support::soak::length;

use crate::fixture::Fixture;
use crate::peer::{ECHO, Ended, HIGH_BIT, Peer, Stream, framed, message, open, request};

const FEW: [usize; 2] = [250, 1_000];
const MANY: [usize; 2] = [5_000, 20_000];

/// Returns inputs that make a stream unreadable, each with a description and the code that the server ends
/// the stream with.
fn unreadable() -> Vec<(&'static str, Bytes, Code)> {
    let raw = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    vec![
        ("4 GiB", raw(&[0, 0xff, 0xff, 0xff, 0xff]), Code::ResourceExhausted),
        (
            "too long, with no readable id",
            [&[0, 0, 0x40, 0, 1][..], &[0xff; 64]].concat().into(),
            Code::ResourceExhausted,
        ),
        ("compressed", raw(&[1, 0, 0, 0, 1, 0]), Code::Internal),
        ("invalid compression flag", raw(&[0xff, 0, 0, 0, 1, 0]), Code::Internal),
        ("invalid protobuf", framed(&[0x0a, 1, 0]), Code::Internal),
        ("a field that is longer than its message", framed(&[8, 1, 0x12, 0x7f, 1]), Code::Internal),
        ("deeply nested groups", framed(&[0x0b; 1_000]), Code::Internal),
        ("a method that is not UTF-8", framed(&[8, 1, 0x12, 1, 0xff]), Code::Internal),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn unreadable_message_ends_only_its_stream() {
    let fixture = Fixture::start().await;
    fixture
        .survives("messages that cannot be read", length(FEW, MANY), async |fixture, count| {
            for (what, bytes, code) in unreadable().into_iter().cycle().take(count) {
                let (mut peer, mut stream) = open(fixture.address, &[("gorums-node-id", "0")]).await;
                stream.assert_served().await;

                stream.send(bytes).await;
                let end = stream.end().await;
                assert_eq!(end.code(), Some(code), "{what}: {end:?}");

                // The connection survives, and can still open new streams.
                peer.open(&[]).await.assert_served().await;
                peer.close().await;
            }
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn random_bytes_end_stream_with_a_status() {
    let fixture = Fixture::start().await;
    fixture
        .survives("messages of random bytes", length(FEW, MANY), async |fixture, count| {
            let mut rng = StdRng::seed_from_u64(3);
            for _ in 0..count {
                let (peer, mut stream) = open(fixture.address, &[]).await;

                let mut bytes = vec![0; rng.random_range(5..5_000)];
                rng.fill_bytes(&mut bytes);
                if rng.random() {
                    // Frame the bytes properly, so that the payloads are random but the prefixes are valid.
                    bytes = bytes.chunks(rng.random_range(1..200)).flat_map(framed).collect();
                }

                stream.send(bytes.into()).await;
                let _ = stream.sink.send_data(Bytes::new(), true);
                let end = stream.end().await;
                assert!(
                    matches!(end.code(), Some(Code::Ok | Code::Internal | Code::ResourceExhausted)),
                    "{end:?}"
                );
                peer.close().await;
            }
        })
        .await;
}

/// The sender chooses the id, and the server echoes it in the reply whatever its value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn requests_with_unusual_ids_are_answered() {
    let fixture = Fixture::start().await;
    fixture
        .survives("unusual ids", length(MANY, [50_000, 200_000]), async |fixture, count| {
            let (peer, mut stream) = open(fixture.address, &[]).await;
            for _ in 0..count / 8 {
                let mut batch = BytesMut::new();
                for id in [0, 0, 1, 1, HIGH_BIT - 1, HIGH_BIT - 1, 0, 5] {
                    // Leave the text empty, because the service records every non-empty text, which would
                    // look like a leak.
                    batch.extend_from_slice(&message(&request(id, ECHO, "")));
                }

                stream.send(batch.freeze()).await;
                for id in [0, 0, 1, 1, HIGH_BIT - 1, HIGH_BIT - 1, 0, 5] {
                    stream.expect_reply(id).await;
                }
            }
            peer.close().await;
        })
        .await;
}

/// Requests that share an id are still handled separately.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn requests_with_duplicate_ids_are_all_answered() {
    let fixture = Fixture::start().await;
    fixture
        .survives("one id for many requests", length([25, 100], [250, 1_000]), async |fixture, count| {
            for _ in 0..count {
                let (peer, mut stream) = open(fixture.address, &[("gorums-features", "cancel")]).await;

                for _ in 0..20 {
                    stream.send(message(&request(7, ECHO, "release-sleep:1"))).await;
                }
                for _ in 0..20 {
                    stream.expect_reply(7).await;
                }

                for _ in 0..3 {
                    stream.send(message(&request(7, ECHO, "hang"))).await;
                }
                peer.close().await;
            }
        })
        .await;
}

/// The peer forges replies to server-initiated calls, using both unassigned ids and the ids of calls to other
/// clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn forged_replies_are_counted_and_dropped() {
    let fixture = Fixture::start().await;
    fixture
        .survives(
            "forged replies",
            length([40_000, 160_000], [1_000_000, 4_000_000]),
            async |fixture, count| {
                let headers = [("gorums-node-id", "0"), ("gorums-features", "cancel,end")];
                let (peer, mut stream) = open(fixture.address, &headers).await;
                stream.assert_served().await;
                let mallory = fixture.server.clients().nodes().last().unwrap().clone();

                let mut batch = BytesMut::new();
                for turn in 0..count as u64 {
                    // Mimic the server's ids, which consist of a generation and a slot. The healthy calls use
                    // the first slot.
                    let id = HIGH_BIT | (turn / 4) << 20 | (turn % 4);
                    let status = match turn % 3 {
                        0 => None,
                        1 => Some(RpcStatus::default()),
                        _ => Some(RpcStatus {
                            code: 13,
                            message: "forged".into(),
                            details: vec!["x".into(); 3],
                        }),
                    };
                    batch.extend_from_slice(&message(&Envelope { status, ..request(id, ECHO, "forged") }));
                    if batch.len() > 1 << 16 {
                        stream.send(batch.split().freeze()).await;
                    }
                }
                stream.send(batch.freeze()).await;

                stream.assert_served().await;
                assert_eq!(mallory.stats().late_replies, count as u64);
                let seen = fixture.service.seen.texts.lock().unwrap().clone();
                assert!(!seen.iter().any(|text| text == "forged"), "a reply was handled as a request");
                peer.close().await;
            },
        )
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn cancellations_of_unknown_calls_are_ignored() {
    let fixture = Fixture::start().await;
    fixture
        .survives(
            "cancellations of unknown calls",
            length([20_000, 80_000], [500_000, 2_000_000]),
            async |fixture, count| {
                let (peer, mut stream) = open(fixture.address, &[("gorums-features", "cancel")]).await;
                // Send in small batches, because the attacker's memory is measured too.
                for first in (0..count as u64).step_by(1_000) {
                    let mut batch = BytesMut::new();
                    for id in first..first + 1_000 {
                        let cancel =
                            Envelope { message_seq_no: id, method: CANCEL.into(), ..Envelope::default() };
                        batch.extend_from_slice(&message(&cancel));
                    }
                    assert!(stream.send(batch.freeze()).await);
                }

                stream.assert_served().await;
                peer.close().await;
            },
        )
        .await;
}

/// Each request is rejected, in order. The server stops reading from a peer that does not read the replies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn unknown_methods_are_rejected_in_order() {
    let fixture = Fixture::start().await;
    fixture
        .survives("unknown methods", length([10_000, 40_000], [100_000, 400_000]), async |fixture, count| {
            let (peer, mut stream) = open(fixture.address, &[]).await;
            for batch in 0..count as u64 / 100 {
                let mut bytes = BytesMut::new();
                for id in 1..=100 {
                    let method = ["test.Test.Unknown", "", "\u{1f980}", "gorums.Cancelled"][id as usize % 4];
                    bytes.extend_from_slice(&message(&request(batch * 100 + id, method, "x")));
                }

                stream.send(bytes.freeze()).await;
                for id in 1..=100 {
                    stream.expect_error(batch * 100 + id, Code::Unimplemented).await;
                }
            }
            peer.close().await;
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn megabyte_method_names_and_metadata_are_answered_or_rejected() {
    let fixture = Fixture::start().await;
    let long = Bytes::from("x".repeat(1 << 20));
    let short = Entry { key: "x-trace".into(), value: "x".into() };
    // Encode up front, because this many entries take 6 MiB, which would otherwise count as server memory.
    let encoded = |entry| Envelope { entry: vec![entry], ..Envelope::default() }.encode_to_vec();
    let metadata = [
        encoded(Entry { value: long.clone(), ..short.clone() }),
        encoded(Entry { key: long.clone(), ..short.clone() }),
        encoded(short).repeat(100_000),
    ];

    fixture
        .survives("names and metadata of a megabyte", length([8, 16], [100, 400]), async |fixture, count| {
            let (mut peer, mut stream) = open(fixture.address, &[]).await;
            for id in 0..count as u64 {
                let method = String::from_utf8(long.to_vec()).unwrap();
                stream.send(message(&request(id, &method, "x"))).await;
                let reply = stream.next().await.unwrap();
                let status = reply.status.unwrap();
                assert_eq!(status.to_status().code(), Code::Unimplemented);
                assert!(status.message.len() <= 64 << 10, "a text of {} bytes", status.message.len());

                for entries in &metadata {
                    let envelope = [&request(id, ECHO, "meta").encode_to_vec()[..], entries].concat();
                    stream.send(framed(&envelope)).await;
                    assert_answered_or_rejected(&mut stream, id).await;
                    if stream.sink.poll_reset(&mut noop_context()).is_ready() {
                        stream = peer.open(&[]).await;
                    }
                }
            }
            peer.close().await;
        })
        .await;
}

fn noop_context() -> std::task::Context<'static> {
    std::task::Context::from_waker(std::task::Waker::noop())
}

/// Asserts that the server either replies or ends the stream with a status, so the peer learns the outcome.
async fn assert_answered_or_rejected(stream: &mut Stream, id: u64) {
    match stream.next().await {
        Ok(reply) => assert_eq!(reply.message_seq_no, id),
        Err(Ended::Status(status)) => assert_eq!(status.code(), Code::ResourceExhausted),
        Err(ended @ Ended::Broken(_)) => panic!("{ended:?}"),
    }
}

/// The peer makes handlers panic, fail and hang, and then disconnects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn failing_and_hung_handlers_leak_nothing() {
    let fixture = Fixture::start().await;
    silence_expected_panics();
    fixture
        .survives("handlers that fail", length([100, 400], [1_000, 4_000]), async |fixture, count| {
            for turn in 0..count {
                let (peer, mut stream) = open(fixture.address, &[]).await;
                let (text, code) = [("panic", Code::Internal), ("fail", Code::FailedPrecondition)][turn % 2];

                stream.send(message(&request(1, ECHO, text))).await;
                stream.expect_error(1, code).await;
                stream.send(undecodable_request()).await;
                stream.expect_error(2, Code::InvalidArgument).await;
                stream.send(message(&request(3, ECHO, "hang"))).await;
                peer.close().await;
            }
        })
        .await;
}

fn silence_expected_panics() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload().downcast_ref() != Some(&"told to panic") {
            default_hook(panic);
        }
    }));
}

/// Returns a request whose payload is not a valid `Text`.
fn undecodable_request() -> Bytes {
    let payload = Bytes::from_static(&[0x0a, 0x7f, 1]);
    message(&Envelope { payload, ..request(2, ECHO, "") })
}

/// Each prefix announces a large message, but only a few bytes follow, which costs the attacker almost
/// nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn incomplete_large_messages_leak_nothing() {
    let fixture = Fixture::start().await;
    fixture
        .survives("incomplete messages", length([200, 200], [1_000, 1_000]), async |fixture, count| {
            let mut peers = Vec::new();
            let mut streams = Vec::new();
            for _ in 0..count / 10 {
                let mut peer = Peer::connect(fixture.address).await;
                for _ in 0..10 {
                    let mut stream = peer.open(&[]).await;
                    stream.assert_served().await;

                    let mut prefix = BytesMut::new();
                    prefix.put_u8(0);
                    prefix.put_u32(4 << 20);
                    prefix.put_bytes(0, 100);
                    stream.send(prefix.freeze()).await;
                    streams.push(stream);
                }
                peers.push(peer);
            }

            for peer in peers {
                peer.close().await;
            }
        })
        .await;
}
