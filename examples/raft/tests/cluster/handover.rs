//! A leader that is about to stop hands over, or gives up soon.

use gorums::testing::Traffic;
use gorums::{Next, ServerCall, Status};
use raft::testing::Cluster;
use tokio::time::{Instant, sleep};

use crate::common::{MS, SECOND};

async fn time_of_handover(cluster: &Cluster, id: u32) -> std::time::Duration {
    let begun = Instant::now();
    cluster.node(id).hand_over().await;
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn the_successor_is_a_voter_that_answers() {
    for (silent, successor) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::builder(3).start().await;
        sleep(SECOND).await;
        assert!(time_of_handover(&cluster, 2).await.is_zero(), "a follower has nothing to do");
        cluster.links().set_around(silent, Traffic::Hold);
        sleep(MS).await;
        assert!(time_of_handover(&cluster, 1).await < 300 * MS);
        assert_eq!(cluster.leader().await, successor);
        cluster.links().set_around(silent, Traffic::Forward);
        cluster.stop(1).await;
        let begun = Instant::now();
        cluster.client().put("k", "v").await.unwrap();
        assert!(begun.elapsed() < SECOND, "{:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_other_voters_does_not_wait() {
    for size in [1, 3] {
        let mut cluster = Cluster::builder(size).start().await;
        sleep(SECOND).await;
        for id in 2..=size {
            cluster.stop(id).await;
        }
        assert!(time_of_handover(&cluster, 1).await < 300 * MS);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_gives_up_if_nobody_takes_over() {
    let refuse = |call: ServerCall, next: Next| async move {
        if call.method() == "raft.Peer.TransferLeader" {
            return Err(Status::unavailable("not now"));
        }
        next.run(call).await
    };
    let cluster = Cluster::builder(3).server(move |_, server| server.interceptor(refuse)).start().await;
    sleep(SECOND).await;
    assert!(time_of_handover(&cluster, 1).await <= 2 * SECOND + MS);
}
