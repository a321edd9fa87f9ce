//! Tests voter changes that are abandoned between their two steps, and attempts to replace a node with
//! itself.

use gorums::testing::Traffic;
use raft::Error;
use raft::testing::{Cluster, Links};
use tokio::time::{sleep, timeout};

use crate::common::{MS, SECOND};

/// Returns a cluster in which node 1 leads nodes 2 and 3, and node 4 is a learner. Replacing a voter with it
/// takes two steps, whereas adding or removing one voter takes only one.
async fn cluster_with_learner() -> Cluster {
    let mut cluster = Cluster::builder(3).spare(1).start().await;
    cluster.start(4).await;
    sleep(SECOND).await;
    cluster.node(1).add_learner(4, Links::address(4)).await.unwrap();
    cluster
}

/// Returns a cluster in which nodes 2 and 4 have died during the replacement of node `id` with node 4.
async fn half_replaced(id: u32) -> Cluster {
    let mut cluster = cluster_with_learner().await;
    for dying in [2, 4] {
        cluster.links().set_around(dying, Traffic::Drop);
    }

    timeout(100 * MS, cluster.node(1).promote(4, Some(id))).await.unwrap_err();
    for dying in [2, 4] {
        cluster.kill(dying).await;
        cluster.links().set_around(dying, Traffic::Forward);
    }

    let change = cluster.client().unfinished_change().await.unwrap();
    assert_eq!(change.from, [1, 2, 3].into());
    assert_eq!(change.to, (1..=4).filter(|voter| *voter != id).collect());
    cluster
}

/// Returns the other members that a node knows about, and whether each is a voter.
fn peers(cluster: &Cluster, id: u32) -> Vec<(u32, bool)> {
    cluster.node(id).status().peers.iter().map(|peer| (peer.node, peer.voter)).collect()
}

#[tokio::test(start_paused = true)]
async fn leader_finishes_change_and_keeps_former_voter_as_learner() {
    for (removed, restarts) in [(3, false), (3, true), (1, false), (1, true)] {
        let mut cluster = half_replaced(removed).await;

        if restarts {
            cluster.kill(1).await;
            cluster.start(1).await;
        }
        cluster.start(2).await;
        cluster.start(4).await;
        sleep(20 * SECOND).await;

        assert!(cluster.client().unfinished_change().await.is_none());
        assert_eq!(peers(&cluster, 2), [1, 3, 4].map(|id| (id, id != removed)));
        assert_eq!(cluster.node(removed).status().role, "learner");
        cluster.client().put("k", "v").await.unwrap();

        cluster.client().remove(removed).await.unwrap();
        cluster.kill(removed).await;
        sleep(10 * SECOND).await;
        cluster.client().put("k", "w").await.unwrap();
        assert_eq!(peers(&cluster, 2), [(4 - removed, true), (4, true)]);
    }
}

/// The retry arrives before, during or after the second step, which the leader starts by itself.
#[tokio::test(start_paused = true)]
async fn removal_that_timed_out_takes_effect_once_a_majority_is_back() {
    let mut cluster = Cluster::builder(3).start().await;
    sleep(SECOND).await;
    cluster.kill(2).await;
    assert!(cluster.client_of([1]).with_force().remove(3).await.unwrap_err().is_ambiguous());

    cluster.start(2).await;
    sleep(20 * SECOND).await;

    assert_eq!(peers(&cluster, 2), [(1, true)]);
    cluster.client().put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn retried_replacement_succeeds_while_leader_finishes_change() {
    for delay in (0..12).map(|step| step * 10 * MS) {
        let cluster = cluster_with_learner().await;
        let leader = cluster.node(1);
        for peer in [2, 4] {
            cluster.links().link(1, peer).unwrap().set_both(Traffic::Delay(20 * MS));
        }

        timeout(10 * MS, leader.promote(4, Some(3))).await.unwrap_err();
        // The first step is committed after one round trip.
        sleep(35 * MS + delay).await;
        leader.promote(4, Some(3)).await.unwrap();
        assert_eq!(peers(&cluster, 1), [(2, true), (4, true)], "after {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_cannot_replace_itself() {
    let cluster = Cluster::builder(3).spare(1).start().await;
    let leader = cluster.node(cluster.leader().await);
    sleep(SECOND).await;
    let before = leader.status().last_index;

    for result in [
        cluster.client().replace(3, 3, Links::address(3)).await,
        cluster.client().replace(4, 4, Links::address(4)).await,
        leader.promote(3, Some(3)).await.map(drop),
    ] {
        assert!(
            matches!(&result, Err(Error::Invalid(text)) if text.contains("replace itself")),
            "{result:?}"
        );
    }

    assert_eq!(leader.status().last_index, before);
}
