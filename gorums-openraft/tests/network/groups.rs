//! Groups replicate entries and elect leaders without interfering with one another.

use futures_util::future::join_all;
use gorums::testing::Traffic;
use openraft::{Config, ServerState};
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, Replica, config, member};
use crate::store::Store;
use crate::{MS, SECOND};

#[tokio::test(start_paused = true)]
async fn groups_share_one_connection_to_each_peer() {
    let cluster = Cluster::new();
    let groups = join_all((0..21).map(|group| cluster.group(group, 1 + group % 3, config()))).await;

    for (group, replicas) in groups.iter().enumerate() {
        replicas[group % 3].write(format!("of {group}")).await;
    }

    for (group, replicas) in groups.iter().enumerate() {
        for replica in replicas {
            replica.applied(2).await;
            assert_eq!(replica.store.value(), format!("of {group}"));
            assert_eq!(replica.term(), 1);
        }
    }

    for id in 1..=3 {
        let stats = cluster.server(id).stats();
        assert_eq!(stats.connections, 2, "one connection per peer");
        assert_eq!(stats.streams, 4, "two lanes per peer");
    }
}

#[tokio::test(start_paused = true)]
async fn connection_closes_after_a_minute_unused_by_any_group() {
    let cluster = Cluster::new();
    let leader = cluster.replica(0, 1, Store::default()).await;
    let _learner = cluster.replica(0, 2, Store::default()).await;
    leader.lead([(1, member(1))]).await;
    leader.raft.add_learner(2, member(2), true).await.unwrap();
    sleep(SECOND).await;

    cluster.groups(1).remove(0).unwrap().shutdown().await.unwrap();
    let other = cluster.replica(1, 1, Store::default()).await;
    let _learner = cluster.replica(1, 3, Store::default()).await;
    other.lead([(1, member(1))]).await;
    sleep(61 * SECOND).await;
    assert_eq!(cluster.server(2).stats().connections, 1);

    other.raft.add_learner(3, member(3), true).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!([2, 3].map(|id| cluster.server(id).stats().connections), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn eight_appends_are_pipelined_per_round_trip() {
    let cluster = Cluster::new();
    let replicas = cluster.group(0, 1, Config { max_payload_entries: 1, ..config() }).await;
    for follower in [2, 3] {
        cluster.link(1, follower).set_both(Traffic::Delay(50 * MS));
    }
    sleep(SECOND).await;

    let begun = Instant::now();
    join_all((0..64).map(|value| replicas[0].write(value.to_string()))).await;
    assert!((800 * MS..1000 * MS).contains(&begun.elapsed()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn follower_catches_up_on_log_larger_than_message_limit() {
    let cluster = Cluster::new();
    let leader = cluster.replica(0, 1, Store::default()).await;
    let learner = cluster.replica(0, 2, Store::default()).await;
    leader.lead([(1, member(1))]).await;
    for letter in 'a'..='z' {
        leader.write(letter.to_string().repeat(400 << 10)).await;
    }

    let added = leader.raft.add_learner(2, member(2), false).await.unwrap();
    learner.applied(added.log_id.index).await;
    assert!(learner.store.value() == "z".repeat(400 << 10));
}

#[tokio::test(start_paused = true)]
async fn stalled_disk_does_not_delay_other_groups() {
    let cluster = Cluster::new();
    let stalled = cluster.group(0, 1, config()).await;
    let other = cluster.group(1, 1, config()).await;
    stalled[1].store.stall(true);

    let mut last = 0;
    for round in 0..60 {
        last = stalled[0].write(format!("stalled {round}")).await;
        let begun = Instant::now();
        let index = other[0].write(format!("other {round}")).await;
        other[1].applied(index).await;
        assert!(begun.elapsed() < 10 * MS, "{:?}", begun.elapsed());

        sleep(500 * MS).await;
        let handlers = cluster.server(2).stats().handlers;
        assert!(handlers <= 9, "{handlers} handlers for eight appends and a heartbeat");
    }

    assert_eq!(other.iter().map(Replica::term).collect::<Vec<_>>(), [1, 1, 1]);
    assert_eq!(stalled[1].store.value(), "");

    stalled[1].store.stall(false);
    stalled[1].applied(last).await;
    assert_eq!(stalled[1].store.value(), "stalled 59");
}

#[tokio::test(start_paused = true)]
async fn group_survives_leader_transfer_and_leader_failure() {
    let cluster = Cluster::new();
    let replicas = cluster.group(0, 1, Config { enable_pre_vote: Some(true), ..config() }).await;

    replicas[0].raft.trigger().transfer_leader(2).await.unwrap();
    replicas[1].raft.wait(Some(100 * MS)).state(ServerState::Leader, "transferred").await.unwrap();

    // A new leader accepts writes once its blank entry is committed.
    replicas[1].applied(2).await;
    let index = replicas[1].write("from 2").await;

    // Allow only node 3 to be elected next, so that the term is predictable.
    replicas[0].raft.runtime_config().elect(false);
    replicas[2].applied(index).await;
    cluster.groups(2).remove(0).unwrap().shutdown().await.unwrap();
    replicas[2].raft.wait(Some(30 * SECOND)).state(ServerState::Leader, "elected").await.unwrap();
    replicas[2].applied(index + 1).await;

    let index = replicas[2].write("from 3").await;
    replicas[0].applied(index).await;
    assert_eq!(replicas[0].store.value(), "from 3");
    assert_eq!(replicas[0].term(), 3);
}
