//! A node restored from a copy that lacks writes stops participating as soon as a peer can detect this. Other
//! mistakes with data directories are harmless.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use gorums::testing::Traffic;
use gorums::{Next, ServerCall, Status};
use raft::testing::{Cluster, Disk, Links};
use raft::{Consistency, NoApplication, Node, Options, Storage};
use tokio::time::{sleep, timeout};

use crate::common::{MS, SECOND, spawn};

async fn put(cluster: &Cluster, value: &'static str) {
    cluster.client_of([cluster.leader().await]).put("k", value).await.unwrap();
    sleep(SECOND).await;
}

async fn assert_value(cluster: &Cluster, expected: &str) {
    let client = cluster.client_of([cluster.leader().await]);
    assert_eq!(client.get("k", Consistency::Linearizable).await.unwrap().value.unwrap(), expected);
}

/// Returns a cluster in which nodes 1 (the leader) and 2 acknowledged a write while node 3 was down. Node
/// `id` was then stopped and rolled back to before that write.
async fn rolled_back(id: u32) -> Cluster {
    let mut cluster = Cluster::builder(3).start().await;
    put(&cluster, "old").await;
    assert_eq!(cluster.leader().await, 1);

    let copy = cluster.copy_disks(id);
    cluster.stop(3).await;
    put(&cluster, "acknowledged").await;
    cluster.restore(id, copy).await;
    cluster
}

async fn assert_detects_rollback(node: &Node, seconds: u32) {
    let reason = timeout(seconds * SECOND, node.failed()).await.expect("the rollback was not detected");
    assert!(reason.contains("gone back in time"), "{reason}");
    assert!(reason.contains("member replace"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn rolled_back_follower_or_leader_never_votes() {
    for (restored, witness) in [(2, 1), (1, 2)] {
        let mut cluster = rolled_back(restored).await;
        assert_detects_rollback(&cluster.start(restored).await, 1).await;

        cluster.stop(witness).await;
        cluster.start(3).await;
        sleep(10 * SECOND).await;
        assert!(!cluster.nodes().any(Node::is_ready));

        cluster.start(witness).await;
        assert_value(&cluster, "acknowledged").await;

        let (log, state) = cluster.copy_disks(restored);
        let storage = Storage::on(log.backend(), state.backend()).unwrap();
        let links = cluster.links().from(restored);
        let options = Options::new(restored, Links::address(restored));
        let restarted =
            Node::start(options, storage, move |builder| builder.connector(links.clone()), NoApplication)
                .await;
        assert!(
            restarted.unwrap_err().to_string().contains("gone back in time"),
            "the error must survive a restart"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn node_started_in_isolation_detects_rollback_after_leader_change() {
    let mut cluster = rolled_back(2).await;
    for id in [3, 1] {
        cluster.stop(id).await;
        cluster.start(id).await;
        sleep(10 * SECOND).await;
    }

    cluster.links().set_around(2, Traffic::Hold);
    let restored = cluster.start(2).await;
    sleep(3 * SECOND).await;
    cluster.links().set_around(2, Traffic::Forward);

    assert_detects_rollback(&restored, 10).await;
}

/// The followers can commit an entry before the leader has synced it. The leader has not acknowledged that
/// entry, so losing it is not a rollback.
#[tokio::test(start_paused = true)]
async fn leader_recovers_after_losing_committed_entry_it_had_not_synced() {
    let mut cluster = Cluster::builder(3).start().await;
    put(&cluster, "old").await;

    let copy = cluster.copy_disks(1);
    let log = cluster.node(1).disk().files().remove(0);
    let committed = cluster.node(2).status().committed;
    spawn(async move { log.hang(4 * SECOND).await });
    put(&cluster, "new").await;
    assert!(cluster.node(2).status().committed > committed);

    cluster.restore(1, copy).await;
    cluster.start(1).await;

    sleep(10 * SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready));
}

/// Before openraft installs a snapshot that conflicts with its log, it removes every entry that it does not
/// know to be committed.
#[tokio::test(start_paused = true)]
async fn crash_during_snapshot_install_is_not_treated_as_rollback() {
    let holds_entries = Arc::new(AtomicBool::new(false));
    let holds = holds_entries.clone();
    let hold = move |call: ServerCall, next: Next| {
        let is_heartbeat = call.metadata().contains_key("raft-acknowledged-bin");
        let is_held = holds.load(Relaxed) && call.method().ends_with("Append") && !is_heartbeat;
        async move { if is_held { std::future::pending().await } else { next.run(call).await } }
    };

    let keep_nothing = |mut options: Options| {
        options.keep_entries = 0;
        options
    };
    let builder = Cluster::builder(3).options(keep_nothing);
    let mut cluster = builder.server(move |_, server| server.interceptor(hold.clone())).start().await;
    put(&cluster, "old").await;

    // Make the leader append many entries, of which only the first reaches the followers. Their disks hang
    // briefly, so that entry is committed only after the leader's last sync.
    for id in [2, 3] {
        let log = cluster.node(id).disk().files().remove(0);
        spawn(async move { log.hang(SECOND / 2).await });
    }
    for _ in 0..400 {
        let _ = timeout(MS, cluster.node(1).propose("".into(), None)).await;
        holds_entries.store(true, Relaxed);
    }
    sleep(SECOND / 2).await;
    let before = cluster.node(1).status();
    cluster.kill(1).await;
    holds_entries.store(false, Relaxed);

    // The next leader overwrites those entries, and purges its log.
    let leader = cluster.node(cluster.leader().await).clone();
    for _ in 0..256 {
        leader.propose("".into(), None).await.unwrap();
    }
    leader.compact().await.unwrap();
    sleep(2 * SECOND).await;
    assert!((before.committed + 2..before.last_index).contains(&leader.status().purged));

    let (log, state) = cluster.copy_disks(1);
    cluster.restore(1, (log, state.clone())).await;
    let installing = cluster.start(1).await;
    state.fail_after_syncs(0);
    timeout(10 * SECOND, installing.failed()).await.expect("saving the snapshot should have failed");
    cluster.kill(1).await;

    let restarted = cluster.start(1).await;
    assert!(
        restarted.status().last_index < before.committed,
        "the node should have removed an acknowledged entry"
    );
    assert_eq!(timeout(5 * SECOND, restarted.failed()).await.ok(), None);
    cluster.caught_up(1).await;
}

#[tokio::test(start_paused = true)]
async fn removed_node_id_can_rejoin_with_new_directory() {
    let mut cluster = Cluster::builder(3).start().await;
    put(&cluster, "old").await;
    let client = cluster.client_of([1]);

    client.remove(3).await.unwrap();
    cluster.wipe(3).await;
    sleep(SECOND).await;

    cluster.start(3).await;
    client.add_learner(3, Links::address(3)).await.unwrap();
    client.promote(3).await.unwrap();

    cluster.kill(3).await;
    cluster.start(3).await;
    sleep(3 * SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready));
}

/// Returns a cluster in which node `id` was restored from a copy that misses an election but no writes. The
/// node is stopped.
async fn after_idle_trial(id: u32) -> Cluster {
    let mut cluster = Cluster::builder(3).start().await;
    put(&cluster, "old").await;
    let original = cluster.copy_disks(id);
    cluster.node(1).transfer(2).await.unwrap();
    sleep(SECOND).await;
    cluster.restore(id, original).await;

    cluster
}

#[tokio::test(start_paused = true)]
async fn restored_node_catches_up_if_its_copy_has_all_writes() {
    // In the term that the restored copy misses, node 1 is a follower and node 2 is the leader.
    for id in [1, 2] {
        let mut cluster = after_idle_trial(id).await;

        sleep(5 * SECOND).await;
        put(&cluster, "while it was down").await;
        let original = cluster.start(id).await;
        assert_eq!(timeout(5 * SECOND, original.failed()).await.ok(), None);

        cluster.stop(id % 3 + 1).await;
        sleep(5 * SECOND).await;
        put(&cluster, "new").await;
        cluster.caught_up(id).await;
    }
}

/// Nodes 1 and 2 committed the first entry of a term. Node 3 never received that entry, and node 1 has lost
/// it.
#[tokio::test(start_paused = true)]
async fn restored_node_does_not_elect_leader_missing_its_acknowledged_entries() {
    let is_cut_off = Arc::new(AtomicBool::new(false));
    let switch = is_cut_off.clone();
    let reject = move |call: ServerCall, next: Next| {
        let is_rejected = switch.load(Relaxed) && call.method().starts_with("raft.Peer.");
        async move { if is_rejected { Err(Status::unavailable("cut off")) } else { next.run(call).await } }
    };
    let mut cluster =
        Cluster::builder(3).server(move |_, server| server.interceptor(reject.clone())).start().await;

    put(&cluster, "old").await;

    let original = cluster.copy_disks(1);
    cluster.stop(3).await;
    cluster.node(1).transfer(2).await.unwrap();
    sleep(SECOND).await;
    cluster.restore(1, original).await;

    // Let node 1 learn from node 2 which entries node 1 had acknowledged, but keep node 1 from catching up.
    is_cut_off.store(true, Relaxed);
    let original = cluster.start(1).await;
    sleep(SECOND / 2).await;
    cluster.stop(2).await;
    is_cut_off.store(false, Relaxed);

    cluster.start(3).await;
    assert_eq!(timeout(15 * SECOND, original.failed()).await.ok(), None);
    assert!(!cluster.nodes().any(Node::is_ready));

    cluster.start(2).await;
    sleep(10 * SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready));
}

#[tokio::test(start_paused = true)]
async fn directory_accepts_another_node_id_only_while_unused() {
    let log = Disk::new();
    let state = Disk::new();
    let start = async |id| {
        let storage = Storage::on(log.backend(), state.backend()).unwrap();
        Node::start(Options::new(id, Links::address(id)), storage, |builder| builder, NoApplication).await
    };

    Storage::on(log.backend(), state.backend()).unwrap().init(&NoApplication).unwrap();
    start(1).await.unwrap().shutdown().await;
    [&log, &state].into_iter().for_each(Disk::lose_power);

    let node = start(2).await.unwrap();
    node.initialize([(2, Links::address(2))].into()).await.unwrap();
    node.leadership().wait_for(raft::Leadership::is_leading).await.unwrap();
    node.shutdown().await;
    [&log, &state].into_iter().for_each(Disk::lose_power);

    let error = start(1).await.unwrap_err().to_string();
    assert!(error.contains("belongs to node 2, not node 1"), "{error}");
}
