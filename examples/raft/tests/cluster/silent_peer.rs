//! The leader survives one silent peer, whose packets vanish in one direction while its connections stay
//! open.
//!
//! A leader that waits for one peer before it contacts the next stops sending heartbeats to its healthy
//! followers, too. `faults/sustained/timed/black_hole.rs` tests this in real time and under load.

use std::time::Duration;

use gorums::testing::Traffic;
use raft::Defect;
use raft::testing::{Cluster, ClusterBuilder};
use test_support::SECOND;
use tokio::time::{sleep, timeout};

/// Long enough for keepalive to close the silent connections (13 s), and for reconnects to fail.
const SILENCE: Duration = Duration::from_secs(20);
/// The default heartbeat interval. On a paused clock, only a write that waits for a timer takes this long.
const WRITE_LIMIT: Duration = Duration::from_millis(100);

/// The packets that are dropped.
#[derive(Clone, Copy, Debug)]
enum Loss {
    LeaderToPeer,
    PeerToLeader,
}

/// A cluster of three nodes, with one faulty link between the leader and a follower.
struct Fixture {
    cluster: Cluster,
    leader: u32,
    peer: u32,
    term: u64,
}

impl Fixture {
    async fn start(builder: ClusterBuilder, loss: Loss) -> Self {
        let cluster = builder.start().await;
        let leader = cluster.leader().await;
        let peer = cluster.follower().await;
        let term = cluster.node(leader).status().term;
        crate::disks::wait_for_all_initial_members(&cluster).await;

        match loss {
            Loss::LeaderToPeer => cluster.links().set_one_way(leader, peer, Traffic::Drop),
            Loss::PeerToLeader => cluster.links().set_one_way(peer, leader, Traffic::Drop),
        }
        Self { cluster, leader, peer, term }
    }

    /// Returns whether a quorum confirms the leader throughout the silence.
    async fn keeps_leading(&self) -> bool {
        let mut leadership = self.cluster.node(self.leader).leadership();
        let lost = leadership.wait_for(|state| !state.is_leading());
        timeout(SILENCE, lost).await.is_err()
    }

    /// Writes once per second throughout the silence, and panics if a write fails or is delayed.
    async fn write_without_delays(&self) {
        let client = self.cluster.client_of([self.leader]);
        for second in 0..SILENCE.as_secs() {
            let write = client.put("key", second.to_string());
            timeout(WRITE_LIMIT, write).await.expect("the write was delayed").unwrap();
            sleep(SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_survives_one_silent_peer() {
    for loss in [Loss::LeaderToPeer, Loss::PeerToLeader] {
        let fixture = Fixture::start(Cluster::builder(3), loss).await;

        let (kept_leading, ()) = tokio::join!(fixture.keeps_leading(), fixture.write_without_delays());
        assert!(kept_leading, "{loss:?}: the leader lost its quorum");

        // The peer's return must not cause an election either.
        let Fixture { cluster, peer, term, .. } = fixture;
        cluster.links().set_around(peer, Traffic::Forward);
        cluster.caught_up(peer).await;

        for node in cluster.nodes() {
            assert_eq!(node.status().term, term, "{loss:?}: node {} saw an election", node.id());
        }
        cluster.finish().await;
    }
}

/// Shows that the fault is severe enough to expose a leader that waits for each peer in turn.
#[tokio::test(start_paused = true)]
async fn leader_with_serial_sends_loses_its_quorum() {
    for loss in [Loss::LeaderToPeer, Loss::PeerToLeader] {
        let builder = Cluster::builder(3).options(|options| options.with_defect(Defect::SerialSends));
        let fixture = Fixture::start(builder, loss).await;

        assert!(!fixture.keeps_leading().await, "{loss:?}: the defect had no effect");
        fixture.cluster.finish().await;
    }
}
