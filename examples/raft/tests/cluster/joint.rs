//! Tests voter changes that are abandoned between their two steps, and attempts to replace a node with
//! itself.

use gorums::testing::Traffic;
use raft::Error;
use raft::testing::{Cluster, Links};
use tokio::time::sleep;

use crate::common::{MS, SECOND};

/// Returns a cluster in which node 1 leads, node 2 is dead, and the forced removal of node `id` has timed
/// out.
async fn half_removed(id: u32) -> Cluster {
    let mut cluster = Cluster::builder(3).start().await;
    sleep(SECOND).await;
    assert_eq!(cluster.leader().await, 1);

    cluster.kill(2).await;
    assert!(cluster.client_of([1]).with_force().remove(id).await.unwrap_err().is_ambiguous());

    let change = cluster.client().unfinished_change().await.unwrap();
    assert_eq!(change.from, [1, 2, 3].into());
    assert_eq!(change.to, &change.from - &[id].into());
    cluster
}

/// Returns the other members that a node knows about, and whether each is a voter.
fn peers(cluster: &Cluster, id: u32) -> Vec<(u32, bool)> {
    cluster.node(id).status().peers.iter().map(|peer| (peer.node, peer.voter)).collect()
}

#[tokio::test(start_paused = true)]
async fn leader_finishes_change_and_keeps_former_voter_as_learner() {
    for (removed, restarts) in [(3, false), (3, true), (1, false), (1, true)] {
        let mut cluster = half_removed(removed).await;

        if restarts {
            cluster.kill(1).await;
            cluster.start(1).await;
        }
        cluster.start(2).await;
        sleep(20 * SECOND).await;

        assert!(cluster.client().unfinished_change().await.is_none());
        assert_eq!(peers(&cluster, 2), [1, 3].map(|id| (id, id != removed)));
        assert_eq!(cluster.node(removed).status().role, "learner");
        cluster.client().put("k", "v").await.unwrap();

        cluster.client().remove(removed).await.unwrap();
        cluster.kill(removed).await;
        sleep(10 * SECOND).await;
        cluster.client().put("k", "w").await.unwrap();
        assert_eq!(peers(&cluster, 2), [(4 - removed, true)]);
    }
}

/// The retry arrives before, during or after the second step, which the leader starts by itself.
#[tokio::test(start_paused = true)]
async fn retried_removal_succeeds_while_leader_finishes_change() {
    for delay in (0..12).map(|step| step * 10 * MS) {
        let cluster = Cluster::builder(3).start().await;
        sleep(SECOND).await;
        let leader = cluster.node(1);
        let link = cluster.links().link(1, 2).unwrap();
        link.set_both(Traffic::Delay(20 * MS));

        tokio::time::timeout(10 * MS, leader.remove(3)).await.unwrap_err();
        // The first step is committed after one round trip.
        sleep(35 * MS + delay).await;
        leader.remove(3).await.unwrap();
        assert_eq!(peers(&cluster, 1), [(2, true)], "after {delay:?}");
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
        // Clients from earlier releases send this request.
        leader.promote(3, Some(3)).await.map(drop),
    ] {
        assert!(
            matches!(&result, Err(Error::Invalid(text)) if text.contains("replace itself")),
            "{result:?}"
        );
    }

    assert_eq!(leader.status().last_index, before);
}
