//! Connections to a Go server that carry several streams, or that the server retires. These tests use a
//! paused clock.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use gorums_core::wire::Messages;
use gorums_core::{Configuration, NodeErrorKind, NodeState, Status};
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, Response};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::common::{ECHO, HOUR, MINUTE, MS, NOTE, OnConfiguration, OnNode, SECOND, spawn, text};
use crate::go_peer::ping_enforcement::{MIN_TIME, enforce};
use crate::go_peer::server::Acceptance;
use crate::go_peer::{FRAME, LIMIT, framed};

/// A server that echoes two-way requests, and counts one-way messages.
#[derive(Default)]
struct GoServer {
    acceptance: Acceptance,
    /// The equivalent of grpc-go's `MaxConnectionAge`.
    max_age: Option<Duration>,
    /// Whether to end each stream as soon as it opens.
    ends_streams: bool,
    /// Whether to reject each stream right after sending its headers.
    rejects_streams: AtomicBool,
    /// Whether to accept later connections without ever responding on them.
    ignores_redials: bool,
    hangs: Arc<Notify>,
    dials: AtomicUsize,
    notes: AtomicUsize,
}

impl GoServer {
    fn start(self) -> (Arc<Self>, Configuration) {
        let server = Arc::new(self);
        let dialled = server.clone();
        let connect = move |_: Arc<str>| {
            let (near, far) = duplex(64 << 10);
            spawn(dialled.clone().serve_connection(far));
            std::future::ready(io::Result::Ok(near))
        };
        (server, Configuration::builder().nodes(["go:1"]).connector(connect).connect_lazy().unwrap())
    }

    async fn serve_connection(self: Arc<Self>, io: DuplexStream) {
        let earlier_dials = self.dials.fetch_add(1, Relaxed);
        if self.ignores_redials && earlier_dials > 0 {
            std::future::pending::<()>().await;
        }

        let io = enforce(io, MIN_TIME, self.hangs.clone());
        let handshake = h2::server::Builder::new().max_frame_size(FRAME as u32).handshake(io);
        let Ok(mut connection) = handshake.await else { return };

        let mut retires_at = self.max_age.map(|age| Instant::now() + age);
        loop {
            let accepted = match retires_at {
                Some(at) => tokio::time::timeout_at(at, connection.accept()).await,
                None => Ok(connection.accept().await),
            };
            match accepted {
                Ok(Some(Ok((request, respond)))) => {
                    spawn(self.clone().serve_stream(request.into_body(), respond));
                }
                Ok(_) => return,
                Err(_) => {
                    connection.graceful_shutdown();
                    retires_at = None;
                }
            }
        }
    }

    async fn serve_stream(self: Arc<Self>, mut body: RecvStream, mut respond: SendResponse<Bytes>) {
        let head = || Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        let mut messages = Messages::new(LIMIT);
        let is_rejected = self.rejects_streams.load(Relaxed);
        let mut replies = if is_rejected {
            Some(respond.send_response(head(), false).unwrap())
        } else {
            self.acceptance.send(&mut respond)
        };

        while !self.ends_streams
            && !is_rejected
            && let Some(Ok(data)) = body.data().await
        {
            body.flow_control().release_capacity(data.len()).unwrap();
            messages.add(data);
            while let Some(message) = messages.next_message().unwrap() {
                if gorums_core::wire::Envelope::from_message(message.clone()).unwrap().method == NOTE.name() {
                    self.notes.fetch_add(1, Relaxed);
                } else {
                    let replies =
                        replies.get_or_insert_with(|| respond.send_response(head(), false).unwrap());
                    replies.send_data(framed(&message).into(), false).unwrap();
                }
            }
        }

        // Section 25 of the recording shows a clean end. Commit 3241d25b reported it as an error.
        let is_error = is_rejected || self.acceptance == Acceptance::Silent;
        let ending = if is_error { Status::unknown("EOF") } else { Status::ok("") };
        let mut status = HeaderMap::new();
        ending.add_header(&mut status).unwrap();
        // Sending fails if the client has disconnected.
        if let Some(mut replies) = replies {
            let _ = replies.send_trailers(status);
        } else {
            let mut response = head();
            response.headers_mut().extend(status);
            let _ = respond.send_response(response, true);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn retiring_connections_loses_no_one_way_messages() {
    for acceptance in Acceptance::ALL {
        for (key, age) in [(0, 8 * SECOND), (1, 8 * SECOND), (0, 1500 * MS)] {
            let (server, nodes) = GoServer { acceptance, max_age: Some(age), ..GoServer::default() }.start();
            for _ in 0..1_000 {
                nodes.multicast(&NOTE, text("x")).order_key(key).all().await.unwrap();
                sleep(33 * MS).await;
            }

            assert_eq!(server.notes.load(Relaxed), 1_000);
            assert!(server.dials.load(Relaxed) >= 5, "the server should have retired its connections");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_after_goaway_reports_that_client_is_still_reconnecting() {
    for acceptance in Acceptance::ALL {
        let server =
            GoServer { acceptance, max_age: Some(8 * SECOND), ignores_redials: true, ..GoServer::default() };
        let (_server, nodes) = server.start();
        nodes.wait_connected().await.unwrap();
        sleep(8500 * MS).await;

        let error = nodes.nodes()[0].rpc(&ECHO, text("x")).timeout(100 * MS).await.unwrap_err();

        assert_eq!(
            format!("{error:#}"),
            "node 1 (go:1): no reply before the deadline: the connection was not established yet (is the node \
         frozen or unreachable?)"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn order_key_first_used_just_before_goaway_loses_no_messages() {
    for acceptance in Acceptance::ALL {
        let (server, nodes) =
            GoServer { acceptance, max_age: Some(8 * SECOND), ..GoServer::default() }.start();
        nodes.wait_connected().await.unwrap();
        sleep(7500 * MS).await;

        for _ in 0..1_000 {
            nodes.multicast(&NOTE, text("x")).order_key(1).all().await.unwrap();
            sleep(MS).await;
        }

        assert_eq!(server.notes.load(Relaxed), 1_000);
        assert_eq!(server.dials.load(Relaxed), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_keeps_ending_streams_is_redialled_with_backoff() {
    let silent = || GoServer { acceptance: Acceptance::Silent, ..GoServer::default() };

    for server in [
        GoServer { ends_streams: true, ..GoServer::default() },
        GoServer { ends_streams: true, ..silent() },
        GoServer { max_age: Some(MS), ..silent() },
        GoServer { max_age: Some(100 * MS), ..silent() },
    ] {
        let (server, nodes) = server.start();
        let _ = nodes.multicast(&NOTE, text("x")).all().await;
        sleep(10 * MINUTE).await;

        // The maximum backoff is 5 s, and jitter halves it on average.
        let dials = server.dials.load(Relaxed);
        assert!((100..350).contains(&dials), "{dials} dials with a maximum age of {:?}", server.max_age);
    }
}

/// A server that accepts its streams and ends them cleanly is up, so the backoff does not grow.
#[tokio::test(start_paused = true)]
async fn server_that_keeps_retiring_streams_is_redialled_after_the_initial_backoff() {
    let (server, nodes) = GoServer { max_age: Some(MS), ..GoServer::default() }.start();
    let _ = nodes.multicast(&NOTE, text("x")).all().await;
    sleep(10 * SECOND).await;

    // The initial backoff is 100 ms, and jitter halves it on average.
    let dials = server.dials.load(Relaxed);
    assert!((100..300).contains(&dials), "{dials} dials");
}

#[tokio::test(start_paused = true)]
async fn server_with_nothing_to_send_stays_connected() {
    for acceptance in Acceptance::ALL {
        let (server, nodes) = GoServer { acceptance, ..GoServer::default() }.start();
        let start = Instant::now();
        nodes.wait_connected().await.unwrap();
        assert!(start.elapsed() < 10 * MS, "{:?}", start.elapsed());

        sleep(HOUR).await;

        assert_eq!(nodes.nodes()[0].state(), NodeState::Connected);
        assert_eq!(server.dials.load(Relaxed), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_rejects_streams_after_its_headers_is_down_until_it_serves_one() {
    for acceptance in Acceptance::ALL {
        let (server, nodes) =
            GoServer { acceptance, rejects_streams: true.into(), ..GoServer::default() }.start();
        let message = || nodes.nodes()[0].unicast(&NOTE, text("x"));
        // The first stream may be used before its rejection arrives.
        let _ = nodes.wait_connected().await;
        sleep(MINUTE).await;

        let error = message().await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error:#}");
        assert_eq!(error.stream_status().map(Status::message), Some("EOF"), "{error:#}");

        server.rejects_streams.store(false, Relaxed);
        message().wait_for_ready(true).timeout(2 * SECOND).await.unwrap();
        sleep(HOUR).await;

        assert_eq!(server.notes.load(Relaxed), 1);
        assert_eq!(nodes.nodes()[0].state(), NodeState::Connected);
    }
}

/// G7: after receiving data on an order key's stream, the client may ping the Go server again, just as it may
/// after data on the main stream.
#[tokio::test(start_paused = true)]
async fn hung_server_is_detected_promptly_with_order_key() {
    for acceptance in Acceptance::ALL {
        for silence in [Duration::ZERO, HOUR] {
            let (server, nodes) = GoServer { acceptance, ..GoServer::default() }.start();
            let call = || nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(1).no_timeout();
            for _ in 0..60 {
                call().await.unwrap();
                sleep(SECOND).await;
            }
            sleep(silence).await;

            server.hangs.notify_one();
            let start = Instant::now();
            let error = call().await.unwrap_err();
            assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
            assert!(start.elapsed() <= 13 * SECOND, "{:?} after a silence of {silence:?}", start.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn order_key_traffic_does_not_exceed_ping_limit() {
    for acceptance in Acceptance::ALL {
        let (server, nodes) = GoServer { acceptance, ..GoServer::default() }.start();
        for pause in [SECOND, 11 * SECOND, MINUTE, 4 * MINUTE] {
            for key in (0..3).cycle().take(30) {
                nodes.multicast(&NOTE, text("x")).order_key(key).all().await.unwrap();
                sleep(pause).await;
            }
            for key in (0..3).cycle().take(30) {
                nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(key).await.unwrap();
                sleep(pause).await;
            }
        }

        assert_eq!(server.dials.load(Relaxed), 1);
    }
}
