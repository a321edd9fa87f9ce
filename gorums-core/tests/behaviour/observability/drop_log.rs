//! G6: dropped requests are always logged, but never flood the log.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{NOTE, OnNode, number};
use gorums_core::{Configuration, Overflow};
use test_support::Log;
use tokio::time::{Instant, sleep};

const DROPPED: &str = "queue full, dropped";

#[tokio::test(start_paused = true)]
async fn drop_log_is_rate_limited_and_stops_when_drops_stop() {
    let (log, _guard) = Log::capture(tracing::Level::INFO);
    let configuration = Configuration::builder()
        .nodes(["10.0.0.1:1"])
        .connector(|_: Arc<str>| std::future::pending::<std::io::Result<gorums_core::BoxedIo>>())
        .connect_timeout(Duration::from_secs(3600))
        .queue_limit(1)
        .connect_lazy()
        .unwrap();
    let node = configuration.node(1).unwrap();
    let drop_one = || {
        let call = node.unicast(&NOTE, number(1)).timeout(Duration::from_secs(3600));
        call.overflow(Overflow::DropNewest).send().unwrap();
    };

    // The first request fits in the queue.
    drop_one();
    sleep(Duration::from_secs(100)).await;
    assert!(log.take_lines(DROPPED).is_empty(), "nothing was dropped");

    drop_one();
    assert_eq!(log.take_lines(DROPPED).len(), 1, "the first drop should be logged immediately");

    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(95) {
        drop_one();
        sleep(Duration::from_millis(10)).await;
    }
    let while_dropping = log.take_lines(DROPPED);
    assert_eq!(while_dropping.len(), 3, "{while_dropping:?}");

    sleep(Duration::from_secs(300)).await;
    let rest = log.take_lines(DROPPED);
    assert_eq!(rest.len(), 1, "the last window's drops should be logged: {rest:?}");
    let total = node.stats().queue.dropped;
    assert!(rest[0].contains(&format!("total={total}")), "{rest:?}");
    assert!(rest[0].contains("node=1"), "{rest:?}");

    drop_one();
    assert_eq!(log.take_lines(DROPPED).len(), 1, "a new drop should be logged immediately");
    configuration.abort().await;
}
