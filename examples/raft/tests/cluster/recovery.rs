//! Tests recovering a new cluster from one node's directory.

use std::io;

use raft::testing::{Cluster, Disk, Links};
use raft::{Consistency, NoApplication, Recovered, Storage};
use tokio::time::{sleep, timeout};

use crate::common::SECOND;

fn recover((log, state): &(Disk, Disk), address: String) -> io::Result<Recovered> {
    Storage::on(log.backend(), state.backend())?.recover(address, NoApplication)
}

#[tokio::test(start_paused = true)]
async fn recovered_cluster_keeps_last_write_and_stays_separate_from_old_one() {
    let mut cluster = Cluster::builder(3).spare(1).start().await;
    let old = cluster.client_of([2, 3]);
    sleep(SECOND).await;

    cluster.stop(3).await;
    let revision = cluster.client().put("k", "last").await.unwrap().revision;
    // Kill node 2 before it has persisted that this write is committed.
    cluster.kill(2).await;

    let disks = cluster.copy_disks(2);
    let old_id = cluster.node(1).cluster_id().unwrap();
    let recovered = recover(&disks, Links::address(2)).unwrap();
    assert_eq!(recovered.node, 2);
    assert_ne!(recovered.cluster_id, old_id);
    cluster.restore(2, disks).await;

    // The old cluster keeps running, and still calls node 2 at the same address.
    cluster.start(3).await;
    cluster.found(2, &[1, 2, 3]).await;
    let new = cluster.client_of([2]);
    assert_eq!(new.put("k2", "new").await.unwrap().revision, revision + 1);
    assert_eq!(new.cluster_id().await.unwrap(), Some(recovered.cluster_id));

    sleep(5 * SECOND).await;
    cluster.client_of([1, 3]).put("k", "old cluster").await.unwrap();
    assert!(old.put("k", "mixed").await.unwrap_err().to_string().contains("different clusters"));
    new.add_learner(3, Links::address(3)).await.expect_err("node 3 still has the old cluster's data");
    new.remove(3).await.unwrap();

    cluster.start(4).await;
    new.add_learner(4, Links::address(4)).await.unwrap();
    new.promote(4).await.unwrap();
    cluster.kill(2).await;
    cluster.start(2).await;

    for (id, value) in [(1, "old cluster"), (2, "last"), (3, "old cluster"), (4, "last")] {
        assert_eq!(timeout(SECOND, cluster.node(id).failed()).await.ok(), None);
        assert_eq!(cluster.client_of([id]).get("k", Consistency::Stale).await.unwrap().value.unwrap(), value);
    }
}

#[tokio::test(start_paused = true)]
async fn directory_marked_unusable_can_be_recovered() {
    let mut cluster = Cluster::builder(3).start().await;
    cluster.client().put("k", "copied").await.unwrap();
    cluster.caught_up(3).await;
    let copy = cluster.copy_disks(3);
    cluster.client().put("k", "lost").await.unwrap();
    sleep(SECOND).await;

    cluster.restore(3, copy).await;
    cluster.start(3).await.failed().await;
    cluster.kill(3).await;

    let disks = cluster.copy_disks(3);
    recover(&disks, Links::address(3)).unwrap();
    cluster.restore(3, disks).await;
    cluster.start(3).await;

    let found = cluster.client_of([3]).get("k", Consistency::Linearizable).await.unwrap();
    assert_eq!(found.value.unwrap(), "copied");
}

#[tokio::test(start_paused = true)]
async fn recovery_rejects_empty_directory_without_modifying_it() {
    let mut cluster = Cluster::builder(0).spare(3).start().await;
    cluster.found(1, &[1, 2, 3]).await;
    cluster.kill(1).await;

    for disks in [cluster.copy_disks(1), Default::default()] {
        let before = (disks.0.bytes(), disks.1.bytes());
        let error = recover(&disks, Links::address(1)).unwrap_err().to_string();
        assert!(error.contains("is empty"), "{error}");
        assert!((disks.0.bytes(), disks.1.bytes()) == before, "the data was modified: {error}");
    }
}
