//! Tests clusters that mix nodes from the last release and the working tree.
#![allow(clippy::unwrap_used, reason = "a test fails by a panic")]

use common::testing::upgrade::Cluster;
use common::testing::upgrade::Version::{New, Old};
use common::testing::{MS, SECOND};
use gorums::ClusterId;
use raft::Client;
use test_support::Polling;
use tokio::runtime::Runtime;

fn cluster() -> Cluster {
    Cluster::new(env!("CARGO_BIN_EXE_raft"))
}

/// Repeats a request to one node until it yields a result.
fn ask_until_answered<T>(cluster: &Cluster, node: u32, ask: impl AsyncFn(Client) -> Option<T>) -> T {
    let attempt = async || {
        let only_node = cluster.nodes().filter(|(id, _)| *id == node);
        ask(Client::builder().nodes(only_node).build().unwrap()).await
    };

    let polling = Polling { interval: 100 * MS, limit: 60 * SECOND };
    Runtime::new().unwrap().block_on(polling.until(&format!("node {node} answers"), attempt))
}

fn cluster_id(cluster: &Cluster, node: u32) -> ClusterId {
    ask_until_answered(cluster, node, async |client| client.cluster_id().await.ok()?)
}

fn make_leader(cluster: &Cluster, node: u32) {
    ask_until_answered(cluster, node, async |client| {
        client.transfer(node).await.ok()?;
        client.status(node).await.ok()?.confirmed.then_some(())
    });
}

/// Checks that all nodes have the cluster id `id`, and assign the same revision to a new key.
fn assert_agreement(cluster: &Cluster, id: ClusterId, key: &'static str) {
    let written = cluster.run(Old, &format!("put {key} v"));
    for node in 1..=3 {
        assert_eq!(cluster_id(cluster, node), id);
        let revision = ask_until_answered(cluster, node, async |client| {
            let found = client.get(key, raft::Consistency::Stale).await.ok()?;
            found.value.map(|_| found.revision)
        });
        assert_eq!(format!("ok, revision {revision}\n"), written, "node {node}");
    }
}

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn rolling_upgrade_loses_no_writes() {
    let cluster = cluster();
    cluster.upgrade_store();
    assert_agreement(&cluster, cluster_id(&cluster, 1), "k");
}

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn rolling_upgrade_with_tls_loses_no_writes() {
    cluster().with_tls().upgrade_store();
}

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn cluster_id_is_stable_while_nodes_run_old_release_or_are_down() {
    let cluster = cluster();
    (1..=3).for_each(|id| cluster.start(id, Old));
    cluster.run(New, "put before v");

    // Wait until all nodes have joined. Otherwise, a late initial member would need both of its peers to be
    // up.
    let id = cluster_id(&cluster, 1);
    assert_agreement(&cluster, id, "old");

    cluster.kill(3);
    cluster.stop(1);
    cluster.start(1, New);
    make_leader(&cluster, 1);
    assert_eq!(cluster_id(&cluster, 1), id);

    // Node 1 is the only upgraded node. While it is down, node 3 has to get the cluster id from a node that
    // runs the old release.
    cluster.kill(1);
    cluster.start(3, New);
    make_leader(&cluster, 3);
    assert_eq!(cluster_id(&cluster, 3), id);
    cluster.start(1, New);
    assert_agreement(&cluster, id, "mixed");

    cluster.kill(2);
    cluster.start(2, New);
    make_leader(&cluster, 2);
    assert_agreement(&cluster, id, "upgraded");
}

#[test]
#[ignore = "needs the last release: run .ci/upgrades"]
fn old_node_in_new_cluster_catches_up_to_same_state() {
    let cluster = cluster();
    (1..=2).for_each(|id| cluster.start(id, New));
    cluster.start(3, Old);
    let id = cluster_id(&cluster, 3);

    cluster.stop(3);
    assert_eq!(cluster.run(New, "put first v"), "ok, revision 1\n");

    cluster.start(3, Old);
    assert_agreement(&cluster, id, "follows");

    make_leader(&cluster, 3);
    assert_agreement(&cluster, id, "leads");
}
