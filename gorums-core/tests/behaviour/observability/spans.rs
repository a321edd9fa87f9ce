//! The spans and events that calls write to a text log.

use test_support::Log;
use tracing::Level;

use super::*;
use crate::common::{MS, NOTE, OnNode, Transport, faulty, text};

#[tokio::test(start_paused = true)]
async fn quorum_call_has_one_span_with_an_event_per_node() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    let (log, guard) = Log::capture(Level::DEBUG);

    assert!(configuration.quorum_call(&ECHO, text("fail:2")).all().await.is_err());
    let lines = log.take_lines("gorums::call");
    let span = r#"call{otel.name="test.Test.Echo" otel.kind="client" rpc.system.name="gorums" rpc.service="test.Test" rpc.method="Echo" type="quorum_call" nodes=3}"#;
    assert!(lines.iter().all(|line| line.contains(span)), "{lines:#?}");
    let failed: Vec<_> = lines.iter().filter(|line| line.contains("failed node=2")).collect();
    assert_eq!(failed.len(), 1, "{lines:#?}");
    assert!(failed[0].contains("told to fail"), "{lines:#?}");

    // A one-way call that fails to queue is logged too, even though it is not awaited.
    cluster.stop(1).await;
    while configuration.node(1).unwrap().unicast(&NOTE, text("x")).send().is_ok() {
        tokio::time::sleep(100 * MS).await;
    }
    assert_eq!(log.take_lines("not queued").len(), 1);

    drop(guard);
    assert!(configuration.quorum_call(&ECHO, text("x")).majority().await.is_ok());
    assert!(log.take_lines("").is_empty());

    drop(configuration);
    cluster.finish().await;
}
