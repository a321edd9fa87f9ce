//! A lagging node is always reported.

use futures_util::StreamExt;
use gorums_core::NodeState;
use gorums_core::testing::Traffic;
use metrics_util::debugging::DebuggingRecorder;
use test_support::Log;

use super::recorded_metrics::{SECOND, read};
use crate::common::{ECHO, OnConfiguration, Transport, faulty, spawn, text};

#[tokio::test(start_paused = true)]
async fn lag_is_reported_in_states_metrics_and_logs() {
    assert_lag_is_reported(0).await;
}

#[tokio::test(start_paused = true)]
async fn lag_on_another_order_key_is_reported() {
    assert_lag_is_reported(1).await;
}

#[tokio::test(start_paused = true)]
async fn metrics_report_rejected_calls_and_window_size() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let nodes = cluster.configure(|builder| builder.metrics("replicas", SECOND)).unwrap();

    let mut calls = Vec::new();
    for _ in 0..3_000 {
        calls.push(spawn(nodes.quorum_call(&ECHO, text("sleep:5")).all()));
        tokio::time::sleep(SECOND / 1_000).await;
    }

    let results = futures_util::future::join_all(calls).await.into_iter().map(Result::unwrap);
    let refused = results
        .filter(|result| result.as_ref().is_err_and(gorums_core::QuorumError::is_overloaded))
        .count() as u32;

    tokio::time::sleep(2 * SECOND).await;
    let found = read(&recorder.snapshotter());
    let value = |part| found.iter().find(|(key, _)| key.contains(part)).map(|(_, value)| *value);
    assert!(refused > 0);
    assert_eq!(
        [value("gorums_node_calls_refused_total"), value("quorum_call,outcome=overloaded")],
        [Some(refused.into()); 2]
    );
    assert_eq!(value("gorums_node_window_bytes"), Some((4 << 20).into()));
}

async fn assert_lag_is_reported(key: u8) {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (log, _logging) = Log::capture(tracing::Level::INFO);
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.metrics("replicas", SECOND)).unwrap();
    let write = || configuration.quorum_call(&ECHO, text(&"x".repeat(1 << 20))).order_key(key);
    write().all().await.unwrap();
    let node = configuration.node(3).unwrap();
    let mut states = node.states();
    assert_eq!(states.next().await, Some(NodeState::Connected));

    cluster.faults(3).set_both(Traffic::Hold);
    while node.stats().missed < 3 {
        write().majority().await.unwrap();
    }
    assert_eq!(states.next().await, Some(NodeState::Lagging));
    assert_eq!(log.take_lines("is not keeping up").len(), 1);

    tokio::time::sleep(2 * SECOND).await;
    let found = read(&recorder.snapshotter());
    let node_metric = |name| {
        found.iter().find(|(key, _)| key.starts_with(name) && key.contains("node=3")).map(|(_, value)| *value)
    };
    assert_eq!(node_metric("gorums_node_lagging"), Some(1.0));
    assert_eq!(node_metric("gorums_node_requests_missed_total"), Some(3.0));

    cluster.faults(3).set_both(Traffic::Forward);
    assert_eq!(states.next().await, Some(NodeState::Connected));
    let lines = log.take_lines("has caught up");
    assert!(matches!(&lines[..], [line] if line.contains("missed=3")), "{lines:?}");

    drop(configuration);
    cluster.finish().await;
}
