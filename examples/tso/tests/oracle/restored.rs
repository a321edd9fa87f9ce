//! Tests nodes that are restored from copies of their directories.

use common::testing::SECOND;
use raft::Storage;
use raft::testing::{Disk, Links};
use tokio::time::{sleep, timeout};
use tso::{Clock, MarkMachine, MarkStore, RaftStore};

use crate::embedded::Cluster;

/// The leader raises the mark periodically, even when idle, so every copy of a directory lacks some log
/// entries.
#[tokio::test(start_paused = true)]
async fn old_copy_is_rejected_only_if_it_lacks_a_mark_used_to_grant_timestamps() {
    for is_idle in [true, false] {
        let mut cluster = Cluster::start(1).await;
        let client = cluster.client();
        client.get().await.unwrap();
        sleep(5 * SECOND).await;

        let id = cluster.leader().await % 3 + 1;
        let (log, state) = &cluster.disks[id as usize - 1];
        let copy = (Disk::with_bytes(log.bytes()), Disk::with_bytes(state.bytes()));
        sleep(10 * SECOND).await;
        if !is_idle {
            client.get().await.unwrap();
        }

        cluster.kill(id).await;
        cluster.disks[id as usize - 1] = copy;
        cluster.spawn(id).await;

        let node = cluster.running[id as usize - 1].as_ref().unwrap().node.raft();
        if let Ok(reason) = timeout(5 * SECOND, node.failed()).await {
            assert!(!is_idle, "{reason}");
            assert!(reason.contains("gone back in time"), "{reason}");
        } else {
            assert!(is_idle, "the old copy was not rejected");
            assert!(node.is_ready());
        }
    }
}

/// The old cluster may have granted timestamps up to its clock plus the reserve. If the clock has since
/// stepped back, the saved mark is the higher bound.
#[tokio::test(start_paused = true)]
async fn recovered_oracle_starts_above_any_timestamp_old_cluster_could_have_granted() {
    for shift_ms in [-20_000, 20_000] {
        let mut cluster = Cluster::start(2).await;
        let client = cluster.client();
        sleep(5 * SECOND).await;
        client.get().await.unwrap();

        let leader = cluster.leader().await;
        let node = cluster.running[leader as usize - 1].as_ref().unwrap().node.raft().clone();
        let mark = RaftStore::new(node, SECOND).load().await.unwrap().unwrap();

        for id in 1..=3 {
            cluster.kill(id).await;
        }
        let (log, state) = &cluster.disks[leader as usize - 1];
        let storage = Storage::on(log.backend(), state.backend()).unwrap();
        storage.recover(Links::address(leader), MarkMachine).unwrap();
        [log, state].into_iter().for_each(Disk::lose_power);

        let clock = cluster.clocks[leader as usize - 1].clone();
        clock.shift(shift_ms);
        let floor = mark.physical.max(clock.now_ms() + 3_000);
        cluster.spawn(leader).await;
        cluster.leader().await;

        let first = cluster.running[leader as usize - 1].as_ref().unwrap().node.grant(1).unwrap().first;
        assert!((floor + 1..floor + 2_000).contains(&first.physical()), "{first} for {floor}");
    }
}
