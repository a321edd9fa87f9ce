//! A listener that reports errors neither delays other clients nor makes the server spin.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums_core::testing::Network;
use gorums_core::{Configuration, Incoming, Server};
use test_support::Log;
use tokio::time::{Instant, sleep};
use tracing::Level;

use crate::common::MS;

#[tokio::test(start_paused = true)]
async fn failed_connections_neither_delay_others_nor_flood_the_log() {
    let (log, _guard) = Log::capture(Level::WARN);
    for kind in [
        ErrorKind::ConnectionAborted,
        ErrorKind::ConnectionReset,
        ErrorKind::TimedOut,
        ErrorKind::InvalidData,
    ] {
        let network = Network::new();
        let incoming = network.listen("node:1").flat_map(move |connection| {
            stream::iter((0..500).map(move |_| Err(kind.into())).chain([connection]))
        });
        tokio::spawn(Server::builder().serve_with_incoming(incoming));

        let start = Instant::now();
        for _ in 0..5 {
            Configuration::builder().nodes(["node:1"]).connector(network.clone()).connect().await.unwrap();
        }

        assert_eq!(start.elapsed(), Duration::ZERO, "{kind}");
        assert_eq!(log.take_lines("could not accept a connection").len(), 20, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn failing_listener_is_polled_at_bounded_rate() {
    for (kind, limit) in [
        (ErrorKind::ConnectionAborted, 1_034),
        (ErrorKind::ConnectionRefused, 10),
        (ErrorKind::OutOfMemory, 10),
    ] {
        let mut polls = 0;
        let incoming = stream::repeat_with(|| {
            polls += 1;
            assert!(polls <= limit, "the server spins on {kind}");
            io::Result::<Incoming>::Err(kind.into())
        });

        Server::builder().with_incoming(incoming).serve_with_shutdown(sleep(950 * MS)).await.unwrap();
        assert!(polls >= 10, "the server gave up on {kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn occasional_errors_do_not_pause_accepting() {
    let start = Instant::now();
    let incoming = stream::iter(0..2_000).then(|_| async {
        sleep(200 * MS).await;
        io::Result::<Incoming>::Err(ErrorKind::ConnectionReset.into())
    });

    Server::builder().serve_with_incoming(incoming).await.unwrap();
    assert_eq!(start.elapsed(), 2_000 * 200 * MS);
}
