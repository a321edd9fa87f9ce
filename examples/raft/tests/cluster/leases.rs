//! A lease must expire before another leader is elected, regardless of the election timeouts that the nodes
//! use now or used before a restart.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::testing::Traffic;
use raft::proto::Put;
use raft::testing::{Cluster, Links};
use raft::{Consistency, Error, NoApplication, Node, Storage, Write};
use tokio::time::{Instant, sleep};

use crate::common::{MS, SECOND, spawn};

const LONG: Duration = Duration::from_secs(5);
const SHORT: Duration = Duration::from_millis(300);

/// A cluster in which each node has its own election timeout.
struct Mixed {
    cluster: Cluster,
    timeouts: Arc<Mutex<Vec<Duration>>>,
}

impl Mixed {
    /// Starts one node per timeout, with node 1 as the leader. One more node, with a short timeout, can join.
    async fn start(timeouts: &[Duration]) -> Self {
        let builder = Cluster::builder(timeouts.len() as u32).spare(1);
        let timeouts = Arc::new(Mutex::new(timeouts.to_vec()));
        let current = timeouts.clone();
        let builder = builder.options(move |mut options| {
            options.election_timeout =
                current.lock().unwrap().get(options.id as usize - 1).copied().unwrap_or(SHORT);
            options
        });

        let cluster = builder.start().await;
        sleep(SECOND).await;
        assert_eq!(cluster.leader().await, 1);
        Self { cluster, timeouts }
    }

    async fn restart(&mut self, id: u32, timeout: Duration) {
        self.cluster.kill(id).await;
        self.timeouts.lock().unwrap()[id as usize - 1] = timeout;
        self.cluster.start(id).await;
    }

    /// Cuts node 1 off from its peers. A restart heals the links to the restarted node, so call this again
    /// afterwards.
    fn isolate_leader(&self) {
        self.cluster.links().set_around(1, Traffic::Drop);
    }

    /// Waits until another node has replaced node 1 and committed a write. Node 1 must have given up its
    /// lease by then.
    async fn assert_lease_ends_first(&self) {
        let old = self.cluster.node(1);
        let started = Instant::now();
        let new = loop {
            if let Some(new) = self.cluster.nodes().skip(1).find(|node| node.is_confirmed()) {
                break new;
            }
            assert!(started.elapsed() < 6 * LONG, "no other node was elected");
            sleep(5 * MS).await;
        };
        new.write(Write::new(Put { key: "k".into(), value: "new".into() }), None).await.unwrap();

        assert!(!old.is_confirmed(), "two nodes are confirmed after {:?}", started.elapsed());
        assert!(!old.leadership().borrow().is_leading());
        let read = old.linearize(Consistency::Lease, Some(Instant::now() + MS)).await;
        assert!(matches!(read, Err(Error::Unconfirmed)), "{read:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lease_expires_before_followers_with_shorter_timeouts_elect_leader() {
    for timeouts in [&[LONG, SHORT, SHORT][..], &[LONG, LONG, SHORT, SHORT, SHORT]] {
        let mixed = Mixed::start(timeouts).await;
        mixed.isolate_leader();
        mixed.assert_lease_ends_first().await;
    }
}

#[tokio::test(start_paused = true)]
async fn minority_with_shorter_timeout_does_not_shorten_lease() {
    let mixed = Mixed::start(&[LONG, LONG, SHORT]).await;
    mixed.isolate_leader();
    sleep(LONG * 9 / 10).await;
    mixed.cluster.node(1).linearize(Consistency::Lease, Some(Instant::now() + MS)).await.unwrap();
    mixed.assert_lease_ends_first().await;
}

/// The leader's lease depends on node 2 alone. Node 3 would both vote for node 2 and ask for node 2's vote,
/// so node 2 must neither campaign nor vote.
#[tokio::test(start_paused = true)]
async fn follower_restarted_with_shorter_timeout_neither_votes_nor_campaigns() {
    for (first_timeout, restarts) in [(LONG, 1), (SHORT, 1), (LONG, 2)] {
        let mut mixed = Mixed::start(&[LONG, first_timeout, SHORT]).await;
        mixed.restart(2, LONG).await;
        sleep(2 * SECOND).await;

        for _ in 0..restarts {
            mixed.restart(2, SHORT).await;
            mixed.isolate_leader();
            sleep(2 * SHORT).await;
        }

        assert!(mixed.cluster.node(1).is_confirmed());
        mixed.assert_lease_ends_first().await;
    }
}

#[tokio::test(start_paused = true)]
async fn lowering_timeout_delays_election_only_after_first_restart() {
    let mut mixed = Mixed::start(&[LONG; 3]).await;
    for expected in [LONG..LONG + 2 * SECOND, SHORT..2 * SECOND] {
        let started = Instant::now();
        for id in 1..=3 {
            mixed.restart(id, SHORT).await;
        }

        mixed.cluster.leader().await;
        assert!(expected.contains(&started.elapsed()), "{:?} is not in {expected:?}", started.elapsed());
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lowering_timeout_does_not_delay_transfer_or_election_of_sole_voter() {
    let mut mixed = Mixed::start(&[LONG; 3]).await;
    for id in [2, 3] {
        mixed.restart(id, SHORT).await;
    }

    let started = Instant::now();
    sleep(SECOND).await;
    mixed.cluster.node(1).hand_over().await;
    assert_ne!(mixed.cluster.leader().await, 1);
    assert!(started.elapsed() < 2 * SECOND, "{:?}", started.elapsed());

    let mut alone = Mixed::start(&[LONG]).await;
    alone.restart(1, SHORT).await;
    let started = Instant::now();
    alone.cluster.leader().await;
    assert!(started.elapsed() < SHORT, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn recovery_ends_the_wait_for_a_mistaken_timeout() {
    let mut mixed = Mixed::start(&[SHORT; 3]).await;
    mixed.cluster.client().put("k", "v").await.unwrap();
    sleep(SECOND).await;

    for timeout in [1_000 * SECOND, SHORT] {
        for id in 1..=3 {
            mixed.restart(id, timeout).await;
        }
    }
    sleep(40 * SECOND).await;
    assert!(!mixed.cluster.nodes().any(Node::is_confirmed), "the nodes must keep their promises");

    let mut cluster = mixed.cluster;
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    let (log, state) = cluster.copy_disks(1);
    Storage::on(log.backend(), state.backend()).unwrap().recover(Links::address(1), NoApplication).unwrap();
    cluster.restore(1, (log, state)).await;
    cluster.found(1, &[1]).await;
    sleep(SECOND).await;

    let client = cluster.client_of([1]);
    cluster.start(4).await;
    client.add_learner(4, Links::address(4)).await.unwrap();
    client.promote(4).await.unwrap();

    // With two voters, an election needs the recovered node.
    cluster.kill(1).await;
    cluster.start(1).await;
    sleep(LONG).await;
    assert!(cluster.nodes().any(Node::is_confirmed));
    assert_eq!(client.get("k", Consistency::Linearizable).await.unwrap().value.unwrap(), "v");
}

/// A sole voter needs no other node's vote.
#[tokio::test(start_paused = true)]
async fn leader_loses_lease_when_another_node_becomes_sole_voter() {
    let mixed = Mixed::start(&[LONG; 3]).await;
    mixed.cluster.links().link(1, 2).unwrap().set_both(Traffic::Delay(20 * MS));

    let leader = mixed.cluster.node(1).clone();
    spawn(async move { leader.set_voters([2].into()).await });
    let started = Instant::now();
    while mixed.cluster.node(2).status().peers.iter().any(|peer| peer.voter) {
        assert!(started.elapsed() < SECOND, "the voters did not change");
        sleep(MS).await;
    }

    mixed.isolate_leader();
    mixed.assert_lease_ends_first().await;
}

/// Simulates a rolling restart that has lowered the timeout and heartbeat interval on the followers, but not
/// yet on the leader.
#[tokio::test(start_paused = true)]
async fn lease_shorter_than_heartbeat_interval_is_renewed_in_time() {
    let builder = Cluster::builder(3).options(|mut options| {
        options.election_timeout = if options.id == 1 { LONG } else { SHORT };
        options.heartbeat_interval = options.election_timeout / 10;
        options
    });

    let cluster = builder.start().await;
    sleep(2 * SECOND).await;

    let leadership = cluster.node(1).leadership();
    let before = leadership.borrow().clone();
    sleep(LONG).await;

    assert!(before.is_leading(), "{before:?}");
    assert_eq!(*leadership.borrow(), before);
    assert!(cluster.nodes().all(Node::is_ready));
}
