//! A node that has lost its directory never takes part under its old id.

use raft::testing::{Cluster, Links};
use raft::{Consistency, Node};
use tokio::time::{sleep, timeout};

use crate::common::SECOND;

/// Restarts a node on empty disks: as one of these founders, or without any, to wait for a cluster.
async fn restart_empty(cluster: &mut Cluster, id: u32, founders: &[u32]) -> Node {
    cluster.wipe(id).await;
    if founders.is_empty() { cluster.start(id).await } else { cluster.found(id, founders).await }
}

async fn assert_lost(node: &Node) {
    let reason = timeout(20 * SECOND, node.failed()).await.expect("it finds out");
    assert!(reason.contains("its data is gone") && reason.contains("member replace"), "{reason}");
    assert_eq!((node.is_ready(), node.status().term, node.status().last_index), (false, 0, 0));
}

/// All of them have enrolled, as the nodes of the program do.
async fn founded(founders: &[u32], started: &[u32]) -> Cluster {
    let mut cluster = Cluster::builder(0).spare(6).start().await;
    for id in started {
        cluster.found(*id, founders).await;
    }
    cluster.client_of([started[0]]).put("k", "old").await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn it_cannot_make_a_quorum_that_lacks_an_acknowledged_write() {
    for founders in [&[1, 2, 3][..], &[]] {
        let mut cluster = founded(&[1, 2, 3], &[1, 2, 3]).await;
        let client = cluster.client_of([1, 2, 3]);
        client.transfer(1).await.unwrap();
        cluster.stop(2).await;
        client.put("k", "acknowledged").await.unwrap();
        cluster.stop(1).await;
        let wiped = restart_empty(&mut cluster, 3, founders).await;
        cluster.start(2).await;
        sleep(20 * SECOND).await;
        assert!(!cluster.node(2).is_confirmed() && wiped.status().term == 0);
        cluster.start(1).await;
        assert_lost(&wiped).await;
        cluster.leader().await;
        assert_eq!(client.get("k", Consistency::Linearizable).await.unwrap().value.unwrap(), "acknowledged");
    }
}

#[tokio::test(start_paused = true)]
async fn a_founder_that_has_never_met_it_does_not_vouch_for_it() {
    let mut cluster = founded(&[1, 2, 3], &[1, 2]).await;
    // Node 3 starts late, and is welcome. Node 2 has only enrolled with node 1.
    cluster.found(3, &[1, 2, 3]).await;
    cluster.caught_up(3).await;
    cluster.stop(1).await;
    let wiped = restart_empty(&mut cluster, 2, &[1, 2, 3]).await;
    sleep(20 * SECOND).await;
    assert!(!cluster.node(3).is_confirmed() && wiped.status().term == 0);
    cluster.start(1).await;
    assert_lost(&wiped).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_founder_needs_a_majority_of_the_others() {
    let mut cluster = founded(&[1, 2, 3, 4, 5], &[1, 2, 3]).await;
    cluster.found(4, &[1, 2, 3, 4, 5]).await;
    cluster.caught_up(4).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joined_later_is_found_out_and_replaced() {
    for founders in [&[1, 2, 3, 4][..], &[]] {
        let mut cluster = founded(&[1, 2, 3], &[1, 2, 3]).await;
        let client = cluster.client_of([1, 2, 3]);
        for (id, replaced) in [(4, None), (5, Some(4))] {
            if let Some(lost) = replaced {
                assert_lost(&restart_empty(&mut cluster, lost, founders).await).await;
            }
            cluster.start(id).await;
            let leader = cluster.node(cluster.leader().await);
            leader.add_learner(id, Links::address(id)).await.unwrap();
            leader.promote(id, replaced).await.unwrap();
        }
        client.put("k", "new").await.unwrap();
        cluster.caught_up(5).await;
    }
}
