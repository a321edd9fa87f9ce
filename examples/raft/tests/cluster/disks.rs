//! Tests nodes whose disks are full or hung.

use ::common::monitor::{RESERVE, Usage};
use raft::testing::Cluster;
use raft::{Consistency, Extras, Options};
use tokio::time::{sleep, timeout};

use crate::common::{MS, SECOND, spawn};

const FULL: Usage = Usage { size: 1 << 30, free: RESERVE - 1 };

/// Waits until every node has applied the first entry. Call this before injecting disk faults, because an
/// initial member can join only while both of its peers have working disks.
pub(crate) async fn wait_for_all_initial_members(cluster: &Cluster) {
    for node in cluster.nodes() {
        assert!(timeout(60 * SECOND, node.wait_applied(1)).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_full_disk_hands_over_to_node_with_free_space() {
    let cluster = Cluster::builder(3).start().await;
    let leader = cluster.leader().await;
    let also_full = leader % 3 + 1;
    let has_space = (leader + 1) % 3 + 1;
    for id in [leader, also_full] {
        cluster.node(id).disk().pretend(FULL);
    }
    sleep(5 * SECOND).await;
    assert_eq!(cluster.leader().await, has_space);

    let error = cluster.client().put("k", "v").await.unwrap_err();
    assert!(error.to_string().contains("the disk is full"), "a majority of the disks are full: {error}");

    cluster.node(also_full).disk().pretend(Usage { free: 1 << 30, ..FULL });
    sleep(SECOND).await;
    cluster.client().put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_with_full_disks_keep_entries_that_stopped_member_needs() {
    let mut cluster = Cluster::builder(3).start().await;
    let absent = cluster.follower().await;
    cluster.nodes().for_each(|node| node.disk().pretend(FULL));

    let last = cluster.node(absent).status().last_index;
    cluster.stop(absent).await;
    cluster.client().delete("k").await.unwrap();
    sleep(5 * SECOND).await;

    assert!(
        cluster.nodes().all(|node| node.status().purged <= last),
        "the absent node would need a snapshot"
    );
}

#[tokio::test(start_paused = true)]
async fn full_disks_reject_values_but_allow_reads_and_deletes() {
    let cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    for key in ["a", "b"] {
        client.put(key, "old").await.unwrap();
    }
    let term = cluster.node(1).status().term;

    cluster.nodes().for_each(|node| node.disk().pretend(FULL));
    let swapped = client.compare_and_swap("a", Some("old".into()), Some("new".into())).await;
    for error in [client.put("a", "new").await.unwrap_err(), swapped.unwrap_err()] {
        assert!(error.to_string().contains("the disk is full"), "{error}");
        assert!(!error.is_ambiguous(), "{error}");
    }

    assert_eq!(client.get("a", Consistency::Linearizable).await.unwrap().value.unwrap(), "old");
    assert!(client.delete("a").await.unwrap().done);
    assert!(client.compare_and_swap("b", Some("old".into()), None).await.unwrap().done);

    sleep(5 * SECOND).await;
    for node in cluster.nodes() {
        let status = node.status();
        assert_eq!(status.term, term);
        assert_eq!(status.purged, status.applied, "the log should not retain deleted values");
        assert!(node.metrics().unwrap().contains(&format!("raft_disk_free_bytes {}\n", FULL.free)));
        node.disk().pretend(Usage { free: 1 << 30, ..FULL });
    }

    // The leader learns about the followers' free space from its next heartbeat.
    sleep(2 * cluster.node(1).options().heartbeat_interval).await;
    client.put("a", "new").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rejects_writes_that_need_followers_with_deleted_files() {
    let cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    let leader = cluster.leader().await;
    client.put("k", "v").await.unwrap();

    cluster.nodes().filter(|node| node.id() != leader).for_each(|node| node.disk().pretend_deleted());
    sleep(SECOND).await;

    for error in [client.delete("k").await.unwrap_err(), client.put("k", "w").await.unwrap_err()] {
        assert!(error.to_string().contains("were deleted"), "{error}");
        assert!(!error.is_ambiguous(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_hung_disk_reports_it_and_is_replaced() {
    let short_timeouts = |mut options: Options| {
        options.heartbeat_interval = 30 * MS;
        options.election_timeout = 200 * MS;
        options
    };
    let mut cluster = Cluster::builder(3).threads().options(short_timeouts).start().await;

    cluster.client().put("k", "v").await.unwrap();
    wait_for_all_initial_members(&cluster).await;

    let client = cluster.client();
    let hung = cluster.leader().await;
    cluster.log_disk(hung).hold_syncs();

    let failover = async {
        while cluster.node(hung).disk().check().is_ok() {
            let _ = timeout(100 * MS, client.put("k", "v")).await;
        }
        while client.put("k", "v").await.is_err() || cluster.leader().await == hung {}
    };
    timeout(60 * SECOND, failover).await.unwrap();

    let pages = raft::pages(cluster.node(hung), Extras::default());
    for page in [pages.health, pages.ready] {
        assert!(page().unwrap_err().contains("the disk hangs"));
    }
    cluster.kill(hung).await;
}

#[tokio::test(start_paused = true)]
async fn hung_disk_does_not_block_membership_changes() {
    for was_leader in [true, false] {
        let cluster = Cluster::builder(3).start().await;
        let leader = cluster.leader().await;
        let hung = if was_leader { leader } else { leader % 3 + 1 };
        let client = cluster.client();
        client.put("k", "v").await.unwrap();

        for file in cluster.node(hung).disk().files() {
            spawn(async move { file.hang(3_600 * SECOND).await });
        }

        // Force an election, after which openraft on the hung node is stuck waiting to save its vote.
        client.transfer((leader + 1) % 3 + 1).await.unwrap();
        cluster.node(hung).disk().hung().await;

        let node = cluster.node(hung);
        timeout(MS, node.add_learner(4, "node4:1".into())).await.expect("the call hung").unwrap_err();
        timeout(MS, node.remove(hung)).await.expect("the call hung").unwrap_err();
        let error = node.promote(4, Some(hung)).await.unwrap_err();
        assert!(
            matches!(error, raft::Error::NotLeader { .. }),
            "the hung node's membership may be stale: {error}"
        );

        client.remove(hung).await.unwrap();
        client.put("k", "w").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn replayed_entries_are_synced_before_log_is_purged() {
    let mut cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    let id = cluster.follower().await;
    for key in ["a", "b", "c", "d"] {
        client.put(key, "v").await.unwrap();
        cluster.caught_up(id).await;
    }

    let first_put = cluster.node(id).status().applied - 3;
    cluster.kill(id).await;
    let disk = cluster.start(id).await.disk().clone();

    // Simulate a full disk so that the node purges its log, and hang the state file so that the node cannot
    // sync its state again.
    disk.pretend(FULL);
    let state_file = disk.files().remove(1);
    spawn(async move { state_file.hang(10 * SECOND).await });
    sleep(3 * SECOND).await;
    assert!(cluster.node(id).status().purged >= first_put);

    cluster.kill(id).await;
    cluster.start(id).await;
    cluster.caught_up(id).await;
}

/// The followers commit each entry while the leader's disk is hung, so commit index updates arrive between
/// the leader's queued appends.
#[tokio::test(start_paused = true)]
async fn queued_appends_share_one_sync_despite_commits_between_them() {
    let mut cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    let leader = cluster.leader().await;

    // The size of a new file settles during its first commits, and each change costs a sync.
    for _ in 0..10 {
        client.put("k", "v").await.unwrap();
    }
    sleep(SECOND).await;

    let log = cluster.node(leader).disk().files().remove(0);
    let before = cluster.log_disk(leader).syncs();
    let busy = spawn(async move { log.hang(SECOND).await });
    for _ in 0..10 {
        client.put("k", "v").await.unwrap();
    }

    busy.await.unwrap();
    sleep(MS).await;
    assert_eq!(
        cluster.log_disk(leader).syncs() - before,
        2,
        "expected one sync for the first entry, and one for the rest"
    );

    let applied = cluster.node(leader).status().applied;
    cluster.kill(leader).await;
    let restarted = cluster.start(leader).await;
    assert!(restarted.status().applied >= applied - 1, "the log should record the commit index");
}
