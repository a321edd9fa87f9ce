//! A node that takes no part is not ready, and ends its watches.

use gorums::testing::Traffic;
use raft::testing::Cluster;
use raft::{Error, Node};
use tokio::time::{sleep, timeout};

use crate::common::SECOND;

async fn settled(size: u32) -> Cluster {
    let cluster = Cluster::builder(size).start().await;
    sleep(SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready) && cluster.leader().await == 1);
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_ends_its_watches_and_new_ones_go_elsewhere() {
    for removed in [1, 2] {
        let cluster = settled(3).await;
        let (client, mut watch) = (cluster.client(), cluster.client_of([removed]).watch("").await.unwrap());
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
async fn the_last_node_is_not_ready_until_another_is_back() {
    let mut cluster = settled(3).await;
    for id in [1, 2] {
        cluster.kill(id).await;
    }
    sleep(3 * SECOND).await;
    assert!(!cluster.node(3).is_ready());
    cluster.stop(3).await;
    cluster.start(3).await;
    sleep(SECOND).await;
    assert!(!cluster.node(3).is_ready(), "it remembers a leader, but hears none");
    cluster.start(2).await;
    sleep(10 * SECOND).await;
    assert!(cluster.nodes().all(Node::is_ready));
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_cut_off_together_with_its_leader() {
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
async fn a_watch_outlasts_an_election() {
    let mut cluster = settled(3).await;
    let client = cluster.client_of([2]);
    let mut watch = client.watch("").await.unwrap();
    cluster.kill(1).await;
    sleep(10 * SECOND).await;
    client.put("k", "v").await.unwrap();
    assert_eq!(watch.next().await.unwrap().key, "k");
}
