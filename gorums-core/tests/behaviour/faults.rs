//! Slow links, nodes that are down, and work that outlives its caller.

use std::future::IntoFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::common::{ECHO, MS, OnConfiguration, OnNode, SECOND, Transport, faulty, spawn, text};
use futures_util::future::BoxFuture;
use gorums_core::testing::{Direction, Traffic};
use gorums_core::{BoxedIo, Configuration, NodeErrorKind};
use tokio::time::{Instant, sleep, timeout};

/// G7: a peer counts as alive as long as data arrives from it, even if its ping reply is stuck behind a long
/// message.
#[tokio::test(start_paused = true)]
async fn long_message_on_slow_link_does_not_trip_keepalive() {
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let configuration = cluster.configure(|builder| builder.timeout(60 * SECOND)).unwrap();
    let node = configuration.node(1).unwrap();
    node.rpc(&ECHO, text("warm up")).await.unwrap();

    let long = "x".repeat(3_000_000);
    for slow in [Direction::ToClient, Direction::ToServer] {
        cluster.faults(1).set_both(Traffic::Forward);
        cluster.faults(1).set(slow, Traffic::Limit(100_000));

        let start = Instant::now();
        assert_eq!(node.rpc(&ECHO, text(&long)).await.unwrap().text.len(), long.len());
        assert!(start.elapsed() > 25 * SECOND, "{:?}: not slow enough to prove anything", start.elapsed());
        assert_eq!(node.stats().connections, 1);
    }

    cluster.finish().await;
}

/// G7: when both ends saturate the link, neither stops reading in order to send or answer a ping.
#[tokio::test(start_paused = true)]
async fn connection_saturated_in_both_directions_stays_up() {
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let configuration = cluster.configure(|builder| builder.timeout(600 * SECOND)).unwrap();
    let node = configuration.node(1).unwrap();
    node.rpc(&ECHO, text("warm up")).await.unwrap();
    cluster.faults(1).set_both(Traffic::Limit(100_000));

    let long = "x".repeat(1_000_000);
    let calls: Vec<_> = (0..10).map(|_| node.rpc(&ECHO, text(&long)).send()).collect();
    for call in calls {
        assert_eq!(call.await.unwrap().text.len(), long.len());
    }

    assert_eq!(node.stats().connections, 1);
    cluster.finish().await;
}

/// G8: detached work outlives its caller and its handler, but is stopped at its time limit.
#[tokio::test(start_paused = true)]
async fn detached_work_runs_until_its_time_limit() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();

    for (command, done) in [("detach:2000", true), ("detach:4000", false)] {
        node.rpc(&ECHO, text(command)).timeout(SECOND).await.unwrap();
        assert_eq!(cluster.server(1).unwrap().stats().detached, 1);
        sleep(3500 * MS).await;
        assert_eq!(cluster.server(1).unwrap().stats().detached, 0);
        assert_eq!(nodes[0].seen.detached.swap(false, Ordering::SeqCst), done, "{command}");
    }

    cluster.finish().await;
}

/// A down node is redialled with backoff, no matter how many requests are made to it.
#[tokio::test(start_paused = true)]
async fn requests_do_not_bypass_dial_backoff() {
    let dials = Arc::new(AtomicUsize::new(0));
    let counted = dials.clone();
    let connector = move |_: Arc<str>| -> BoxFuture<'static, std::io::Result<BoxedIo>> {
        counted.fetch_add(1, Ordering::Relaxed);
        Box::pin(async { Err(std::io::ErrorKind::ConnectionRefused.into()) })
    };
    let configuration =
        Configuration::builder().nodes(["node:1"]).connector(connector).connect_lazy().unwrap();
    let node = configuration.node(1).unwrap();

    let start = Instant::now();
    while start.elapsed() < 60 * SECOND {
        let error = node.rpc(&ECHO, text("x")).timeout(SECOND).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
        sleep(MS).await;
    }

    // The backoff doubles from 100 ms to 5 s, and jitter halves it on average. That gives 6 dials in the
    // first 3 s, and then one every 2.5 s.
    let dials = dials.load(Ordering::Relaxed);
    assert!((12..80).contains(&dials), "{dials} dials in a minute");
    configuration.close().await;
}

/// G7: the peer answers pings but resets every stream, as a proxy might.
#[tokio::test(start_paused = true)]
async fn node_that_resets_streams_is_redialled_with_backoff() {
    let dials = Arc::new(AtomicUsize::new(0));
    let counted = dials.clone();
    let connector = move |_: Arc<str>| {
        counted.fetch_add(1, Ordering::Relaxed);
        let (client, server) = tokio::io::duplex(1 << 20);
        spawn(async move {
            let mut connection = h2::server::handshake(server).await.unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                // Drive the connection for a moment, so that it answers the ping.
                let _ = timeout(10 * MS, connection.accept()).await;
                respond.send_reset(h2::Reason::INTERNAL_ERROR);
            }
        });
        async { Ok(client) }
    };
    let configuration =
        Configuration::builder().nodes(["node:1"]).connector(connector).connect_lazy().unwrap();

    configuration.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap_err();
    sleep(60 * SECOND).await;

    let dials = dials.load(Ordering::Relaxed);
    assert!((12..80).contains(&dials), "{dials} dials in a minute");
    configuration.close().await;
}

/// I7: `abort` ends every call without waiting for it.
#[tokio::test(start_paused = true)]
async fn abort_ends_calls_immediately() {
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let configuration = cluster.configure(|builder| builder.drain_timeout(60 * SECOND)).unwrap();
    configuration.quorum_call(&ECHO, text("warm up")).all().await.unwrap();

    let start = Instant::now();
    let call = spawn(configuration.quorum_call(&ECHO, text("sleep:3000")).all().into_future());
    let closing = spawn({
        let configuration = configuration.clone();
        async move { configuration.close().await }
    });
    sleep(SECOND).await;
    assert!(!closing.is_finished(), "`close` should wait for the call");

    configuration.abort().await;
    closing.await.unwrap();

    let error = call.await.unwrap().unwrap_err();
    assert!(error.nodes().iter().all(|error| matches!(error.kind(), NodeErrorKind::Closed)), "{error}");
    assert!(start.elapsed() < 2 * SECOND, "{:?}", start.elapsed());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn close_does_not_wait_for_down_node() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    cluster.stop(3).await;
    let configuration = cluster.configuration();
    let start = Instant::now();

    configuration.quorum_call(&ECHO, text("x")).majority().await.unwrap();
    configuration.close().await;
    assert!(start.elapsed() < SECOND / 2, "{:?}", start.elapsed());
}
