//! Metrics for nodes and servers that no longer exist. A gauge is reset to 0 only when nothing else in the
//! process uses its labels, so each test uses a unique name.

use std::collections::BTreeSet;

use gorums_core::testing::Network;
use metrics_util::debugging::DebuggingRecorder;
use test_support::Log;

use super::recorded_metrics::{SECOND, read};
use super::*;
use crate::common::spawn;
use crate::common::{OnNode, Test, Transport, faulty, text};

/// Returns the full name of a metric for node 1.
fn node_metric(metric: &str, configuration: &str) -> String {
    format!("{metric}{{configuration={configuration},node=1,address=node1:1}}")
}

/// A dropped node stops being reported as connected, and its replacement continues the same counters.
#[tokio::test(start_paused = true)]
async fn dropping_a_configuration_resets_its_gauges() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let sent = node_metric("gorums_node_requests_sent_total", "gone");
    let connected = node_metric("gorums_node_connected", "gone");
    let ping = node_metric("gorums_node_ping_seconds", "gone");

    let mut total = 0.0;
    for _ in 0..2 {
        let configuration = cluster.configure(|builder| builder.metrics("gone", SECOND)).unwrap();
        for _ in 0..3 {
            assert!(configuration.quorum_call(&ECHO, text("x")).all().await.is_ok());
        }
        tokio::time::sleep(SECOND + SECOND / 2).await;

        let found = read(&snapshotter);
        total += found[&sent];
        assert_eq!(found[&sent], 3.0, "{found:#?}");
        assert_eq!(found[&connected], 1.0, "{found:#?}");
        assert!(found[&ping] > 0.0, "{found:#?}");

        // Reading resets the recorder, so wait until the gauges are published again.
        tokio::time::sleep(SECOND).await;

        // Drop the configuration without closing it.
        drop(configuration);
        tokio::time::sleep(3 * SECOND).await;
        let found = read(&snapshotter);
        assert_eq!(found[&connected], 0.0, "{found:#?}");
        assert_eq!(found[&ping], 0.0, "{found:#?}");
    }

    assert_eq!(total, 6.0);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn remaining_counts_are_published_on_drop() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let configuration = cluster.configure(|builder| builder.metrics("rest", 3600 * SECOND)).unwrap();

    for _ in 0..3 {
        assert!(configuration.quorum_call(&ECHO, text("x")).all().await.is_ok());
    }
    drop(configuration);
    tokio::time::sleep(3 * SECOND).await;

    let found = read(&snapshotter);
    assert_eq!(found[&node_metric("gorums_node_requests_sent_total", "rest")], 3.0, "{found:#?}");
    cluster.finish().await;
}

/// The remaining configuration contains only node 3, so it never publishes metrics for nodes 1 and 2 again.
/// At the time of their removal, node 1 is connected and node 2 is unreachable.
#[tokio::test(start_paused = true)]
async fn gauges_are_reset_for_nodes_removed_from_every_configuration() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    cluster.kill(2).await;
    let all = cluster.configure(|builder| builder.metrics("left", SECOND)).unwrap();
    assert!(all.quorum_call(&ECHO, text("x")).all().await.is_err());

    let waiting = all.node(2).unwrap().rpc(&ECHO, text("x")).wait_for_ready(true).send();
    tokio::time::sleep(SECOND + SECOND / 2).await;

    let gauges = || -> BTreeSet<String> {
        let is_gauge = |name: &str| !name.contains("_total") && !name.contains("latency");
        let is_removed = |name: &str| name.contains("node=1,") || name.contains("node=2,");
        let set = read(&snapshotter)
            .into_iter()
            .filter(|(name, value)| *value > 0.0 && is_gauge(name) && is_removed(name));
        set.filter_map(|(name, _)| Some(name.split_once('{')?.0.to_owned())).collect()
    };

    let measured = gauges();
    for gauge in ["gorums_node_connected", "gorums_node_pending_calls", "gorums_node_ping_seconds"] {
        assert!(measured.contains(gauge), "{measured:?}");
    }

    // Let the gauges be published again before removing the nodes.
    tokio::time::sleep(SECOND).await;
    let last = all.intersection([3]);
    drop((all, waiting));

    for _ in 0..5 {
        tokio::time::sleep(SECOND).await;
        assert_eq!(gauges(), BTreeSet::new());
    }

    assert!(last.quorum_call(&ECHO, text("x")).all().await.is_ok());
    drop(last);
    cluster.finish().await;
}

/// The recorder can be missing because the exporter uses another version of the `metrics` facade. The
/// exporter then receives no metrics.
#[tokio::test(start_paused = true)]
async fn warns_once_if_no_recorder_is_installed() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let mut publishing = |name| cluster.configure(|builder| builder.metrics(name, SECOND)).unwrap();
    let both = [publishing("unrecorded"), publishing("unrecorded too")];

    tokio::time::sleep(59 * SECOND).await;
    assert_eq!(log.take_lines("recorder"), [""; 0], "a recorder may still be installed");

    tokio::time::sleep(120 * SECOND).await;
    let warnings = log.take_lines("no recorder is installed");
    assert_eq!(warnings.len(), 1, "{warnings:?}");

    let manifest = include_str!("../../../Cargo.toml");
    let version = manifest.lines().find_map(|line| line.strip_prefix("metrics = { version = \"")).unwrap();
    let version = version.split(['.', '"']).take(2).collect::<Vec<_>>().join(".");
    assert!(warnings[0].contains(&format!("version {version} ")), "{warnings:?}");

    drop(both);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn node_readded_between_publications_is_reported_as_connected() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let both = cluster.configure(|builder| builder.metrics("again", SECOND)).unwrap();
    both.wait_connected().await.unwrap();
    tokio::time::sleep(SECOND + SECOND / 2).await;

    let other = both.without([1]);
    drop(both);
    let both = other.extend([(1, "node1:1")]).unwrap();
    both.wait_connected().await.unwrap();
    tokio::time::sleep(SECOND).await;

    assert_eq!(read(&snapshotter)[&node_metric("gorums_node_connected", "again")], 1.0);
    drop((both, other));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn gauges_are_kept_while_another_configuration_uses_the_same_name() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let connected = node_metric("gorums_node_connected", "replaced");
    let first = cluster.configure(|builder| builder.metrics("replaced", SECOND)).unwrap();
    first.wait_connected().await.unwrap();
    tokio::time::sleep(SECOND / 2).await;

    let second = cluster.configure(|builder| builder.metrics("replaced", SECOND)).unwrap();
    second.wait_connected().await.unwrap();

    // Drop the first configuration just after the second has published, so that nothing is republished for
    // almost a second.
    tokio::time::sleep(SECOND + SECOND / 10).await;
    drop(first);
    tokio::time::sleep(SECOND / 4).await;
    assert_eq!(read(&snapshotter)[&connected], 1.0);

    tokio::time::sleep(SECOND).await;
    drop(second);
    tokio::time::sleep(SECOND / 4).await;
    assert_eq!(read(&snapshotter)[&connected], 0.0);

    cluster.finish().await;
}

/// Dropping a server's future stops it immediately, and must also reset its gauges.
#[tokio::test(start_paused = true)]
async fn dropping_a_server_resets_its_gauges() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let network = Network::new();
    let server = Server::builder().metrics("dropped", SECOND).add_service(Test::new(1));
    let serving = spawn(server.with_incoming(network.listen("node1:1")).serve());
    let nodes = Configuration::builder().nodes(["node1:1"]).connector(network);
    let configuration = nodes.connect().await.unwrap();

    let hanging = configuration.quorum_call(&ECHO, text("hang")).send();
    tokio::time::sleep(SECOND + SECOND / 2).await;
    let gauges = ["connections", "streams", "handlers", "named_clients"];
    let gauges = gauges.map(|gauge| format!("gorums_server_{gauge}{{server=dropped}}"));
    let found = read(&snapshotter);
    assert_eq!(gauges.each_ref().map(|gauge| found[gauge]), [1.0; 4], "{found:#?}");

    // Reading resets the recorder, so wait until the gauges are published again.
    tokio::time::sleep(SECOND).await;
    serving.abort();
    assert!(serving.await.is_err());
    let found = read(&snapshotter);
    assert_eq!(gauges.each_ref().map(|gauge| found[gauge]), [0.0; 4], "{found:#?}");

    drop(hanging);
    configuration.close().await;
}
