//! Go servers disconnect clients that ping too often. These tests use a paused clock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use gorums_core::{BoxedIo, Configuration, Node, NodeErrorKind, NodeState};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

use crate::common::{HOUR, MINUTE, OnNode, SECOND};
use crate::go_peer::ping_enforcement::MIN_TIME;
use crate::go_peer::server::{Acceptance, GoStream};
use crate::go_peer::storage::READ_RPC;
use crate::go_peer::with_id;
use crate::vectors::{conversation, found, read};

/// An in-memory Go server, and our client with its default settings.
struct Fixture {
    dialled: mpsc::UnboundedReceiver<DuplexStream>,
    acceptance: Acceptance,
    min_time: Duration,
    hangs: Arc<Notify>,
    node: Node,
    _configuration: Configuration,
}

impl Fixture {
    fn new(acceptance: Acceptance, min_time: Duration) -> Self {
        let (dials, dialled) = mpsc::unbounded_channel();
        let connect = move |_| {
            let (client, server) = duplex(64 << 10);
            let dialled = dials.send(server).map_err(|_| io::ErrorKind::ConnectionRefused.into());
            let connected = dialled.map(|()| Box::new(client) as BoxedIo);
            Box::pin(std::future::ready(connected)) as futures_util::future::BoxFuture<'static, _>
        };

        let configuration =
            Configuration::builder().nodes(["go:1"]).connector(connect).connect_lazy().unwrap();
        let node = configuration.node(1).unwrap().clone();
        Self { dialled, acceptance, min_time, hangs: Arc::default(), node, _configuration: configuration }
    }

    async fn accept(&mut self) -> GoStream {
        let io = self.dialled.recv().await.unwrap();
        GoStream::accept(io, self.acceptance, self.min_time, self.hangs.clone()).await
    }

    /// Makes a call that the server answers after the given delay.
    async fn call(&self, peer: &mut GoStream, after: Duration) {
        let call = self.node.rpc(&READ_RPC, read("k")).timeout(after + SECOND).send();
        answer(peer, after).await;
        assert_eq!(call.await.unwrap(), found("val-A"));
    }
}

async fn answer(peer: &mut GoStream, after: Duration) {
    let id = peer.receive().await.message_seq_no;
    sleep(after).await;
    peer.send(&with_id(&conversation(&[2], "node1", false)[1].bytes, id)).await;
}

/// Creates a fixture, and opens its stream by making one call.
async fn connected(acceptance: Acceptance, min_time: Duration) -> (Fixture, GoStream) {
    let mut fixture = Fixture::new(acceptance, min_time);
    let call = fixture.node.rpc(&READ_RPC, read("k")).send();
    let mut peer = fixture.accept().await;
    answer(&mut peer, Duration::ZERO).await;
    assert!(call.await.is_ok());
    (fixture, peer)
}

#[tokio::test(start_paused = true)]
async fn pings_stay_within_go_limit_when_idle_or_busy() {
    for acceptance in [Acceptance::Header, Acceptance::Silent] {
        let (fixture, mut peer) = connected(acceptance, MIN_TIME).await;

        sleep(HOUR).await;
        for _ in 0..6 {
            fixture.call(&mut peer, 10 * MINUTE).await;
        }
        for pause in [SECOND, 9 * SECOND, 11 * SECOND, 25 * SECOND, MINUTE, 4 * MINUTE] {
            for _ in 0..20 {
                fixture.call(&mut peer, pause / 2).await;
                sleep(pause / 2).await;
            }
        }

        assert_eq!(fixture.node.stats().connections, 1);
    }
}

/// A stricter server closes the connection with `too_many_pings`. The client then pings less often, so this
/// happens only a few times.
#[tokio::test(start_paused = true)]
async fn client_pings_less_often_after_too_many_pings() {
    for acceptance in [Acceptance::Header, Acceptance::Silent] {
        let (mut fixture, first) = connected(acceptance, 2 * HOUR).await;
        let lost = fixture.node.rpc(&READ_RPC, read("k")).timeout(HOUR).send();

        let mut streams = vec![first];
        let ends = Instant::now() + 24 * HOUR;
        while let Ok(peer) = timeout_at(ends, fixture.accept()).await {
            streams.push(peer);
        }

        let error = lost.await.unwrap_err();
        assert!(format!("{error:#}").contains("too_many_pings"), "{error}");
        assert!(fixture.node.is_connected(), "{} connections", streams.len());
        assert!((2..10).contains(&streams.len()), "{} connections", streams.len());
    }
}

/// G7, within a Go server's ping limits: an unanswered call triggers a ping to check whether the server is
/// alive.
#[tokio::test(start_paused = true)]
async fn hung_server_is_detected_by_next_call() {
    for acceptance in [Acceptance::Header, Acceptance::Silent] {
        let (fixture, _peer) = connected(acceptance, MIN_TIME).await;
        sleep(HOUR).await;
        fixture.hangs.notify_one();

        let start = Instant::now();
        let call = fixture.node.rpc(&READ_RPC, read("k")).timeout(MINUTE).send();
        let error = call.await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
        assert!(start.elapsed() <= 13 * SECOND, "{:?}", start.elapsed());
    }
}

/// G7: if a Go server has recently sent data, the client pings it as often as it would ping a Rust server.
#[tokio::test(start_paused = true)]
async fn server_that_hangs_after_reply_is_detected_promptly() {
    for acceptance in [Acceptance::Header, Acceptance::Silent] {
        let (fixture, mut peer) = connected(acceptance, MIN_TIME).await;
        sleep(HOUR).await;
        fixture.call(&mut peer, SECOND).await;
        fixture.hangs.notify_one();

        let start = Instant::now();
        let mut states =
            fixture.node.states().filter(|state| std::future::ready(*state == NodeState::Unreachable));
        states.next().await.unwrap();
        assert!(start.elapsed() <= 13 * SECOND, "{:?}", start.elapsed());
    }
}
