//! HTTP/2 abuse: floods of frames that are cheap to send, and misused streams.

use bytes::Bytes;
use gorums_core::Server;
use h2::Reason;
use test_support::soak::length;
use test_support::{MS, SECOND};

use crate::common::Test;
use crate::fixture::Fixture;
use crate::peer::{ECHO, Ended, Peer, message, request};
use crate::raw::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, ENHANCE_YOUR_CALM, GOAWAY, HEADERS, PING, PREFACE,
    PROTOCOL_ERROR, RST_STREAM, Raw, SETTINGS, STREAM_CLOSED, WINDOW_UPDATE, frame, open, open_block, reset,
};
use crate::stopwatch::alone;

const FLOOD: [usize; 2] = [5_000, 20_000];
const LONG_FLOOD: [usize; 2] = [250_000, 1_000_000];

/// Floods the server with frames of one kind, and checks that it acknowledges each one. The server stops
/// reading from a peer that does not read the acknowledgements.
async fn flood(attack: &str, kind: u8, payload: &'static [u8]) {
    let fixture = Fixture::start().await;
    fixture
        .survives(attack, length(FLOOD, LONG_FLOOD), async |fixture, count| {
            let mut raw = Raw::greet(fixture.address).await;
            // Without a stream, the connection would be closed as idle during a long flood.
            raw.write(&open(1, &[])).await;

            let chunk = frame(kind, 0, 0, payload).repeat(100);
            for _ in 0..count / 100 {
                assert!(raw.write(&chunk).await);
                for _ in 0..100 {
                    acknowledged(&mut raw, kind).await;
                }
            }

            // Flood again, this time without reading the acknowledgements.
            let mut raw = Raw::greet(fixture.address).await;
            let chunk = frame(kind, 0, 0, payload).repeat(10_000);
            for _ in 0..count / 100 {
                let write = tokio::io::AsyncWriteExt::write_all(&mut raw.io, &chunk);
                if tokio::time::timeout(MS * 200, write).await.is_err() {
                    return;
                }
            }
        })
        .await;
}

/// Waits for the acknowledgement of a frame of the given kind, answering the server's pings in the meantime.
async fn acknowledged(raw: &mut Raw, kind: u8) {
    loop {
        let next = raw.next().await.expect("closed");
        if (next.kind, next.flags) == (kind, ACK) {
            return;
        }
        if (next.kind, next.flags) == (PING, 0) {
            raw.write(&frame(PING, ACK, 0, &next.payload)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn server_survives_ping_flood() {
    flood("a flood of pings", PING, &[7; 8]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn server_survives_settings_flood() {
    flood("a flood of settings", SETTINGS, &[0, 3, 0, 0, 0, 100]).await;
}

/// Each stream is reset as soon as it is opened. The `h2` crate closes the connection when too many reset
/// streams are waiting to be accepted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn rapid_resets_close_connection() {
    let fixture = Fixture::start().await;
    fixture
        .survives("rapid resets", length(FLOOD, LONG_FLOOD), async |fixture, count| {
            let mut made = 0;
            while made < count {
                let mut raw = Raw::greet(fixture.address).await;
                let mut chunk = Vec::new();
                for stream in 0..500 {
                    chunk.extend_from_slice(&open(2 * stream + 1, &[("gorums-node-id", "0")]));
                    chunk.extend_from_slice(&reset(2 * stream + 1));
                }

                raw.write(&chunk).await;
                made += 500;
                assert_eq!(raw.closed().await, Some(ENHANCE_YOUR_CALM));
            }
        })
        .await;
}

/// Streams are reset one at a time, after the server has accepted them. All streams carry the same client
/// name, so each one supersedes the previous one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn slow_resets_leak_nothing() {
    let fixture = Fixture::start().await;
    fixture
        .survives("slow resets", length([250, 1_000], [5_000, 20_000]), async |fixture, count| {
            let mut peer = Peer::connect(fixture.address).await;
            for dial in 0..count {
                let name = format!("mallory{count}-{dial}");
                let mut stream = peer.open(&[("gorums-node-id", "0"), ("gorums-client", &name)]).await;
                stream.headers().await.unwrap();
                stream.sink.send_reset(Reason::CANCEL);
            }
            peer.close().await;
        })
        .await;
}

/// Resetting one stream must not affect others on the same connection, which matters behind a proxy.
#[tokio::test]
#[ignore = "slow: floods a node"]
async fn immediate_reset_does_not_affect_other_streams() {
    let _alone = alone().await;
    let server = Server::builder().add_service(Test::new(1)).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr();
    let serving = tokio::spawn(server.serve());

    let mut raw = Raw::greet(address).await;
    raw.write(&open(1, &[])).await;

    let mut chunk = Vec::new();
    for stream in 1..=5 {
        chunk.extend_from_slice(&open(2 * stream + 1, &[]));
        chunk.extend_from_slice(&reset(2 * stream + 1));
    }
    raw.write(&chunk).await;

    raw.write(&frame(DATA, 0, 1, &message(&request(1, ECHO, "x")))).await;
    let reply = raw.next_of(DATA).await.expect("the connection was closed");
    assert_eq!(reply.stream, 1);
    serving.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn data_after_end_of_stream_is_an_error() {
    let fixture = Fixture::start().await;
    fixture
        .survives(
            "data after the end of a stream",
            length([250, 1_000], [2_500, 10_000]),
            async |fixture, count| {
                for _ in 0..count / 10 {
                    let mut raw = Raw::greet(fixture.address).await;
                    raw.write(&open(1, &[])).await;
                    raw.write(&frame(DATA, END_STREAM, 1, &message(&request(1, ECHO, "x")))).await;

                    for id in 0..10 {
                        raw.write(&frame(DATA, 0, 1, &message(&request(id, ECHO, "too late")))).await;
                    }

                    let error = loop {
                        let frame =
                            raw.next().await.expect("the connection was closed without an error frame");
                        if [RST_STREAM, GOAWAY].contains(&frame.kind) && frame.code() != 0 {
                            break frame.code();
                        }
                    };
                    assert!([PROTOCOL_ERROR, STREAM_CLOSED].contains(&error), "{error}");
                }
            },
        )
        .await;
}

/// The server accepts as many streams as it advertised and refuses the rest, while the open streams keep
/// working. A peer that ignores 1,024 refusals loses its connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn streams_over_advertised_limit_are_refused() {
    const REFUSALS: u32 = 1_024;
    const SETTINGS_MAX_CONCURRENT_STREAMS: u8 = 3;
    const REFUSED_STREAM: u32 = 7;
    let fixture = Fixture::start().await;
    fixture
        .survives("many streams on one connection", length([1, 2], [3, 10]), async |fixture, connections| {
            for _ in 0..connections {
                let mut raw = Raw::greet(fixture.address).await;
                let limit = loop {
                    let frame = raw.next_of(SETTINGS).await.unwrap();
                    let mut settings = frame.payload.chunks(6);
                    if let Some(limit) =
                        settings.find(|setting| setting[1] == SETTINGS_MAX_CONCURRENT_STREAMS)
                    {
                        break u32::from_be_bytes(limit[2..].try_into().unwrap());
                    }
                };

                let open = |stream: u32| open(2 * stream + 1, &[("gorums-node-id", "0")]);
                let mut answered = 0;
                let mut refused = 0;
                for stream in 0..limit + REFUSALS {
                    raw.write(&open(stream)).await;
                    loop {
                        let frame = raw.next().await.expect("closed");
                        answered += u32::from(frame.kind == HEADERS);
                        refused += u32::from(frame.kind == RST_STREAM && frame.code() == REFUSED_STREAM);
                        if [HEADERS, RST_STREAM].contains(&frame.kind) {
                            break;
                        }
                    }
                }
                assert_eq!(answered, limit);
                assert_eq!(refused, REFUSALS);

                raw.write(&frame(DATA, 0, 1, &message(&request(1, ECHO, "x")))).await;
                assert_eq!(raw.next_of(DATA).await.unwrap().stream, 1);

                raw.write(&open(limit + REFUSALS)).await;
                assert_eq!(raw.closed().await, Some(ENHANCE_YOUR_CALM));
            }
        })
        .await;
}

/// Each of these protocol violations closes the connection immediately.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn protocol_violations_close_connection() {
    let fixture = Fixture::start().await;
    let endless = || {
        [frame(HEADERS, 0, 1, &open_block(&[])), frame(CONTINUATION, 0, 1, &open_block(&[])).repeat(1_000)]
    };
    let violations: Vec<(&str, Vec<u8>)> = vec![
        ("data on stream 0", frame(DATA, 0, 0, b"x")),
        ("data on a stream that is not open", frame(DATA, 0, 9, b"x")),
        ("a server-initiated stream id", open(2, &[])),
        ("decreasing stream ids", [open(5, &[]), open(3, &[])].concat()),
        ("a window that overflows", frame(WINDOW_UPDATE, 0, 0, &0x7fff_ffff_u32.to_be_bytes())),
        ("a window update of zero", frame(WINDOW_UPDATE, 0, 0, &0_u32.to_be_bytes())),
        ("a ping that is too short", frame(PING, 0, 0, &[1])),
        ("invalid settings", frame(SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 1])),
        ("an invalid header table index", frame(HEADERS, END_HEADERS, 1, &[0xff; 64])),
        ("headers that never end", endless().concat()),
        ("a frame that is too long", frame(DATA, 0, 1, &vec![0; (1 << 20) + 1])),
    ];

    fixture
        .survives("violations of HTTP/2", length([5, 20], [100, 400]), async |fixture, count| {
            for (what, bytes) in violations.iter().cycle().take(count * violations.len()) {
                let mut raw = Raw::greet(fixture.address).await;
                raw.write(bytes).await;
                assert_ne!(raw.closed().await, Some(0), "{what}");
            }
        })
        .await;
}

/// Headers over the server's advertised limit are rejected with status 431, a stream reset or a closed
/// connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn oversized_headers_are_rejected() {
    let fixture = Fixture::start().await;
    fixture
        .survives("headers that are too long", length([8, 32], [250, 1_000]), async |fixture, count| {
            for _ in 0..count {
                let value = "x".repeat(10_000);
                let mut peer = Peer::connect(fixture.address).await;
                let names: Vec<_> = (0..100).map(|number| format!("x-{number}")).collect();
                let headers: Vec<_> = names.iter().map(|name| (&**name, &*value)).collect();

                let mut stream = peer.open(&headers).await;
                match stream.headers().await {
                    Ok(head) => assert_eq!(head.status, 431),
                    Err(error) => assert!(error.is_reset() || error.is_go_away() || error.is_io(), "{error}"),
                }
                peer.close().await;
            }
        })
        .await;
}

/// A peer that half-closes its stream cleanly gets its replies, followed by a final status.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn immediately_half_closed_stream_ends_with_ok() {
    let fixture = Fixture::start().await;
    fixture
        .survives(
            "streams that end immediately",
            length([500, 2_000], [12_500, 50_000]),
            async |fixture, count| {
                let mut peer = Peer::connect(fixture.address).await;
                for _ in 0..count {
                    let mut stream = peer.open(&[("gorums-node-id", "0")]).await;
                    stream.sink.send_data(Bytes::new(), true).unwrap();
                    let end = stream.end().await;
                    assert!(
                        matches!(&end, Ended::Status(status) if status.code() == gorums_core::Code::Ok),
                        "{end:?}"
                    );
                }
                peer.close().await;
            },
        )
        .await;
}

/// Sends lean frames that are empty, tiny, or for nonexistent streams, and finally one that closes the
/// connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn server_survives_lean_frame_flood() {
    const LEAN_DATA: u8 = 0xf6;
    const CREDIT: u8 = 0xf7;

    let fixture = Fixture::start().await;
    fixture
        .survives("a flood of lean frames", length(FLOOD, LONG_FLOOD), async |fixture, count| {
            let mut raw = Raw::connect(fixture.address).await;
            raw.write(&[PREFACE, &frame(SETTINGS, 0, 0, b"\xf6\x07gor1"), &open(1, &[])].concat()).await;

            let junk = [
                frame(LEAN_DATA, 0, 1, &[]),
                frame(LEAN_DATA, 0, u32::MAX, &[7; 1000]),
                frame(CREDIT, 0, 1, &[0xff; 4]),
                frame(CREDIT, 0, 0, &[0xff; 4]),
            ];
            for _ in 0..count / 100 {
                assert!(raw.write(&junk.concat().repeat(100)).await);
            }

            for byte in message(&request(1, ECHO, "x")) {
                raw.write(&frame(LEAN_DATA, 0, 1, &[byte])).await;
            }
            raw.next_of(LEAN_DATA).await.expect("a reply");

            // An ordinary `DATA` frame cannot be ordered relative to lean frames, so the server resets the
            // stream.
            raw.write(&frame(DATA, 0, 1, b"x")).await;
            raw.next_of(RST_STREAM).await.expect("the end of the stream");
            raw.write(&frame(CREDIT, 0, 1, &[])).await;
            raw.drained(2 * SECOND).await;
        })
        .await;
}
