//! Snapshots arrive intact and share the link with other traffic.

use std::time::Duration;

use gorums::testing::Traffic;
use openraft::Config;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Replica, config, member, pattern};
use crate::store::Store;
use crate::{MS, SECOND};

const SIZE: usize = (12 << 20) + 7;

/// Starts sending a snapshot from node 1 to node 2 at 1 MiB/s, and returns the receiver.
async fn send_slowly(cluster: &Cluster) -> Replica {
    let leader = cluster.replica(9, 1, Store::with_value(pattern(SIZE))).await;
    let learner = cluster.replica(9, 2, Store::default()).await;
    leader.lead_compacted(member(1)).await;
    cluster.link(1, 2).set_both(Traffic::Limit(1 << 20));
    leader.raft.add_learner(2, member(2), false).await.unwrap();
    learner
}

#[tokio::test(start_paused = true)]
async fn long_snapshot_shares_link_with_other_groups() {
    let cluster = Cluster::new();
    let other = cluster.group(0, 1, config()).await;
    let learner = send_slowly(&cluster).await;

    let begun = Instant::now();
    let mut slowest = Duration::ZERO;
    while learner.store.value().is_empty() {
        assert!(begun.elapsed() < 14 * SECOND, "the transfer takes 12 s unless it restarts");
        let written = Instant::now();
        let index = other[0].write("beside").await;
        other[0].replicated(2, index).await;
        slowest = slowest.max(written.elapsed());
        sleep(100 * MS).await;
    }

    assert!(begun.elapsed() > 11 * SECOND, "{:?}", begun.elapsed());
    assert!(learner.store.value() == pattern(SIZE));
    assert!(slowest < 400 * MS, "{slowest:?}");
    assert_eq!(other.iter().map(Replica::term).collect::<Vec<_>>(), [1, 1, 1]);
    assert_eq!(cluster.server(2).stats().streams, 3, "one stream per lane");
}

#[tokio::test(start_paused = true)]
async fn interrupted_snapshot_is_resent() {
    let cluster = Cluster::new();
    let learner = send_slowly(&cluster).await;
    sleep(3 * SECOND).await;

    cluster.link(1, 2).reset();
    sleep(SECOND).await;
    assert_eq!(learner.store.value().len(), 0, "a partial snapshot must not be installed");

    learner.applied(1).await;
    assert!(learner.store.value() == pattern(SIZE));
}

/// Each transfer gets a chunk only every 100 s, which is longer than the stall timeout of a lone transfer.
#[tokio::test(start_paused = true)]
async fn snapshots_that_share_a_slow_link_are_sent_once() {
    let cluster = Cluster::new();
    let mut pairs = Vec::new();
    let quiet = Config {
        heartbeat_interval: 20_000,
        election_timeout_min: 60_000,
        election_timeout_max: 90_000,
        ..config()
    };
    for group in 0..10 {
        let store = Store::with_value(pattern(500 << 10));
        let leader = Replica::start(cluster.groups(1), group, 1, quiet.clone(), store).await;
        leader.lead_compacted(member(1)).await;
        pairs.push((
            leader,
            Replica::start(cluster.groups(2), group, 2, quiet.clone(), Store::default()).await,
        ));
    }

    cluster.link(1, 2).set_link(10 * MS, 200_000);
    for (leader, _) in &pairs {
        leader.raft.add_learner(2, member(2), false).await.unwrap();
    }
    // Sending each snapshot once takes 205 s.
    sleep(230 * SECOND).await;

    assert!(pairs.iter().all(|(_, learner)| !learner.store.value().is_empty()));
}
