//! Tests how streaming calls end at the caller and at the node, and that their handlers stop.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::common::*;
use gorums_core::*;

/// A generous timeout whose only purpose is to turn a hang into a test failure.
const PATIENCE: Duration = Duration::from_secs(30);

/// Waits until the server reports no running handlers, and then asserts that the service has stopped sending
/// updates.
async fn assert_updates_end(cluster: &Cluster) {
    soon("all handlers end", PATIENCE, || cluster.handles[0].stats().handlers == 0).await;

    let before = cluster.nodes[0].seen.updates.load(Ordering::SeqCst);
    tokio::time::sleep(500 * MS).await;
    let after = cluster.nodes[0].seen.updates.load(Ordering::SeqCst);
    assert_eq!(before, after, "handlers are still sending after their callers have gone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mailbox_overrun_cancels_handler() {
    let cluster = Cluster::start(1).await;
    let configuration = cluster.configuration();
    configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();

    let mut replies =
        configuration.streaming_call(&COUNT, number(0)).no_timeout().mailbox(4, MailboxOverflow::Fail).send();

    let mut overrun = false;
    let read_slowly = async {
        while let Some(reply) = replies.next().await {
            overrun |= matches!(reply.result, Err(error) if matches!(error.kind(), NodeErrorKind::Overrun));
            tokio::time::sleep(50 * MS).await;
        }
    };
    within("the overrun", read_slowly).await;
    assert!(overrun);

    drop(replies);
    assert_updates_end(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_stream_at_any_point_stops_its_handler() {
    let cluster = Cluster::start(1).await;
    let configuration = cluster.configuration();
    configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();

    for round in 0..300_u64 {
        let calls: Vec<_> = (0..64)
            .map(|_| {
                Some(
                    configuration
                        .streaming_call(&COUNT, Text { text: "yield-release".into(), number: 0 })
                        .no_timeout()
                        .mailbox(1, MailboxOverflow::KeepNewest)
                        .send(),
                )
            })
            .collect();

        let start = Instant::now();
        while start.elapsed() < Duration::from_micros(round % 100) {
            std::hint::spin_loop();
        }
        drop(calls);

        if round % 10 == 0 {
            tokio::time::sleep(20 * MS).await;
        }
    }

    // The reply to this call shows that all earlier requests have had their turn.
    configuration.quorum_call(&ECHO, text("x")).timeout(PATIENCE).all().await.unwrap();
    assert_updates_end(&cluster).await;
}

const WATCH: Method<Text, Text> =
    Method::prost("test.Test.Count", CallType::StreamingQuorumCall).idempotent();

#[tokio::test]
async fn streaming_call_ends_when_connection_is_lost() {
    let cluster = Cluster::start(1).await;
    let address = cluster.addresses[0];
    let backoff = Backoff { initial: 5 * MS, max: 5 * MS };
    let configuration =
        Configuration::builder().nodes([address.to_string()]).backoff(backoff).connect_lazy().unwrap();

    let mut replies = configuration
        .streaming_call(&WATCH, number(0))
        .wait_for_ready(true)
        .no_timeout()
        .mailbox(100, MailboxOverflow::KeepNewest)
        .send();
    let mut last = 0;
    for _ in 0..200 {
        last = last.max(replies.next().await.unwrap().result.unwrap().number);
    }

    cluster.handles[0].abort().await;
    let test = Test::new(1);
    let server = Server::builder().add_service(test).bind(address).await.unwrap();
    spawn(server.serve());

    let end = async {
        loop {
            match replies.next().await.expect("the stream should end with an error").result {
                Ok(reply) => {
                    assert!(reply.number > last, "update {} was repeated after {last}", reply.number);
                    last = reply.number;
                }
                Err(error) => break error,
            }
        }
    };
    assert!(matches!(within("the end", end).await.kind(), NodeErrorKind::ConnectionLost));
}

#[tokio::test]
async fn only_first_stream_update_affects_latency() {
    let cluster = Cluster::start(1).await;
    let configuration = cluster.configuration();
    configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();

    let mut replies = configuration
        .streaming_call(&COUNT, number(0))
        .no_timeout()
        .mailbox(1, MailboxOverflow::KeepNewest)
        .send();
    replies.next().await.unwrap().result.unwrap();
    let latency = configuration.nodes()[0].latency().unwrap();

    for _ in 0..1_000 {
        replies.next().await.unwrap().result.unwrap();
    }
    assert_eq!(configuration.nodes()[0].latency(), Some(latency));
}
