//! A node that is not participating in the cluster is not ready, and ends its watches. After startup,
//! `/ready` also waits until the node has caught up.

use bytes::Bytes;
use futures_util::future::try_join_all;
use gorums::testing::Traffic;
use raft::testing::Cluster;
use raft::{Client, Error, Extras, Node};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{MS, SECOND, spawn};

/// A link so slow that sending the values from [`write_backlog`] takes several election timeouts.
const SLOW: Traffic = Traffic::Limit(100_000);

async fn settled(size: u32) -> Cluster {
    let cluster = Cluster::builder(size).start().await;
    sleep(SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready));
    assert_eq!(cluster.leader().await, 1);
    cluster
}

#[tokio::test(start_paused = true)]
async fn removed_node_ends_its_watches_and_new_watches_use_other_nodes() {
    for removed in [1, 2] {
        let cluster = settled(3).await;
        let client = cluster.client();
        let mut watch = cluster.client_of([removed]).watch("").await.unwrap();
        client.remove(removed).await.unwrap();
        let ended = timeout(9 * SECOND, watch.next()).await;
        assert!(matches!(ended, Ok(Err(Error::NotLeader { .. }))), "{ended:?}");
        assert!(!cluster.node(removed).is_ready());

        let mut watches = Vec::new();
        for _ in 0..3 {
            watches.push(client.watch("").await.unwrap());
        }
        client.put("k", "v").await.unwrap();
        for mut watch in watches {
            assert_eq!(watch.next().await.unwrap().key, "k");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lone_node_is_not_ready_until_quorum_returns() {
    let mut cluster = settled(3).await;

    for id in [1, 2] {
        cluster.kill(id).await;
    }
    sleep(3 * SECOND).await;
    assert!(!cluster.node(3).is_ready());

    cluster.stop(3).await;
    cluster.start(3).await;
    sleep(SECOND).await;
    assert!(!cluster.node(3).is_ready(), "remembering a leader should not make a node ready");

    cluster.start(2).await;
    sleep(10 * SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready));
}

#[tokio::test(start_paused = true)]
async fn follower_isolated_with_its_leader_is_not_ready() {
    let cluster = settled(5).await;
    for id in 3..=5 {
        cluster.links().set_around(id, Traffic::Hold);
    }
    sleep(4 * SECOND).await;

    for _ in 0..15 {
        assert!(!cluster.node(2).is_ready());
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn watch_survives_election() {
    let mut cluster = settled(3).await;
    let client = cluster.client_of([2]);
    let mut watch = client.watch("").await.unwrap();

    cluster.kill(1).await;
    sleep(10 * SECOND).await;

    client.put("k", "v").await.unwrap();
    assert_eq!(watch.next().await.unwrap().key, "k");
}

fn ready_page(node: &Node) -> Result<String, String> {
    (raft::pages(node, Extras::default()).ready)()
}

/// Waits until `/ready` succeeds. Returns whether it failed in the meantime only because the node was
/// catching up.
async fn wait_for_ready_page(node: &Node) -> bool {
    let started = Instant::now();
    let mut has_lagged = false;
    while let Err(reason) = ready_page(node) {
        assert!(started.elapsed() < 30 * SECOND, "{reason}");
        has_lagged |= node.is_ready() && reason.contains("catching up");
        sleep(10 * MS).await;
    }
    has_lagged
}

async fn write_backlog(client: &Client) {
    for number in 0..20 {
        client.put(format!("k{number}"), vec![b'x'; 20_000]).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn ready_page_waits_until_restarted_node_has_caught_up() {
    // In the last case, a new leader needs node 3 for its majority, and so does not know at first which
    // entries are committed.
    for (needs_snapshot, has_new_leader) in [(false, false), (true, false), (false, true)] {
        let builder = Cluster::builder(3).options(|mut options| {
            options.keep_entries = 0;
            options.snapshot_chunk = 20_000;
            options
        });
        let mut cluster = builder.start().await;
        sleep(SECOND).await;

        cluster.stop(3).await;
        let client = cluster.client();
        write_backlog(&client).await;
        if needs_snapshot {
            // The log is purged in batches of 256 entries.
            try_join_all((0..256).map(|_| cluster.node(1).propose(Bytes::new(), None))).await.unwrap();
            client.compact().await.unwrap();
            sleep(SECOND).await;
            assert!(cluster.node(1).status().purged > 0);
        }

        let committed = cluster.node(1).status().committed;
        if has_new_leader {
            cluster.kill(2).await;
            cluster.kill(1).await;
            cluster.start(1).await;
        }

        let node = cluster.start(3).await;
        cluster.links().link(1, 3).unwrap().set_both(SLOW);
        let has_lagged = wait_for_ready_page(&node).await;

        let applied = node.status().applied;
        assert!(applied >= committed, "{applied} of {committed}; {needs_snapshot}, {has_new_leader}");
        assert!(has_lagged || has_new_leader, "`is_ready` should not wait for the node to catch up");
    }
}

/// The leader resends an unanswered append on its next connection, with the stale commit index from before
/// the outage.
#[tokio::test(start_paused = true)]
async fn append_from_before_restart_does_not_make_node_ready() {
    let mut cluster = settled(3).await;
    let client = cluster.client();
    cluster.links().link(1, 2).unwrap().set_both(Traffic::Delay(10 * MS));
    cluster.links().link(1, 3).unwrap().set_both(Traffic::Delay(10 * MS));
    client.put("k", "v").await.unwrap();

    cluster.links().link(1, 3).unwrap().set_both(Traffic::Drop);
    write_backlog(&client).await;
    let committed = cluster.node(1).status().committed;

    cluster.kill(3).await;
    let node = cluster.start(3).await;
    cluster.links().link(1, 3).unwrap().set_both(SLOW);
    wait_for_ready_page(&node).await;

    assert!(node.status().applied >= committed, "{:?} of {committed}", node.status());
}

#[tokio::test(start_paused = true)]
async fn follower_trailing_busy_leader_becomes_ready() {
    let mut cluster = settled(3).await;
    cluster.stop(3).await;
    let client = cluster.client();
    spawn(async move {
        while client.put("k", "v").await.is_ok() {
            sleep(20 * MS).await;
        }
    });

    let node = cluster.start(3).await;
    cluster.links().link(1, 3).unwrap().set_both(Traffic::Delay(30 * MS));
    wait_for_ready_page(&node).await;

    assert!(node.status().applied < cluster.node(1).status().committed);
}

#[tokio::test(start_paused = true)]
async fn node_that_has_caught_up_stays_ready_if_it_falls_behind_again() {
    let cluster = settled(3).await;
    cluster.links().link(1, 3).unwrap().set_both(SLOW);
    write_backlog(&cluster.client()).await;

    for _ in 0..15 {
        sleep(100 * MS).await;
        cluster.nodes().for_each(|node| drop(ready_page(node).unwrap()));
    }

    assert!(cluster.node(3).status().applied < cluster.node(1).status().committed);
}
