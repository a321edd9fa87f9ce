//! Tests clusters in which some clocks are wrong.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use common::monitor::{RESERVE, Usage};
use common::testing::SECOND;
use raft::{Leadership, Storage};
use tokio::time::{Instant, sleep, timeout};
use tso::{Client, Clock, Error, Options, Timestamp, TsoNode};

use crate::embedded::Cluster;

pub(crate) const YEAR_MS: i64 = 365 * 86_400_000;

/// A wall clock that follows Tokio's clock, with an adjustable offset.
pub(crate) struct TestClock {
    started: Instant,
    shift_ms: AtomicI64,
}

impl TestClock {
    pub(crate) fn shift(&self, ms: i64) {
        self.shift_ms.store(ms, Relaxed);
    }

    pub(crate) fn true_ms(&self) -> u64 {
        50 * YEAR_MS.cast_unsigned() + self.started.elapsed().as_millis() as u64
    }
}

impl Default for TestClock {
    fn default() -> Self {
        Self { started: Instant::now(), shift_ms: AtomicI64::new(0) }
    }
}

impl Clock for TestClock {
    fn now_ms(&self) -> u64 {
        self.true_ms().saturating_add_signed(self.shift_ms.load(Relaxed))
    }
}

/// Requests timestamps for five seconds, and checks that they increase and are roughly `ahead_ms` ahead of
/// the true time.
async fn assert_served(cluster: &Cluster, client: &Client, last: &mut Timestamp, ahead_ms: i64) {
    for _ in 0..20 {
        let stamp = client.get().await.unwrap();
        let expected = cluster.clocks[0].true_ms().saturating_add_signed(ahead_ms);
        assert!(stamp > *last, "{stamp} after {last}");
        assert!(stamp.physical().abs_diff(expected) < 30_000, "{stamp} after {last}");
        *last = stamp;
        sleep(SECOND / 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_wrong_clock_hands_over_without_timestamp_jump() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut last = client.get().await.unwrap();

    for shift in [YEAR_MS, -600_000, -YEAR_MS] {
        let leader = cluster.leader().await;
        cluster.clocks[leader as usize - 1].shift(shift);
        assert_served(&cluster, &client, &mut last, 0).await;
        assert_ne!(cluster.leader().await, leader);
        cluster.clocks[leader as usize - 1].shift(0);
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_serves_with_one_wrong_clock_and_one_dead_node() {
    for (shift, wrong) in [(YEAR_MS, 1), (YEAR_MS, 2), (-YEAR_MS, 1), (-YEAR_MS, 2)] {
        let mut cluster = Cluster::start(2).await;
        let client = cluster.client();
        let mut last = client.get().await.unwrap();
        let leader = cluster.leader().await;

        cluster.clocks[(leader as usize - 1 + wrong) % 3].shift(shift);
        cluster.kill(leader).await;
        assert_served(&cluster, &client, &mut last, 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_keeps_serving_after_all_clocks_were_far_ahead() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let mut last = client.get().await.unwrap();

    for shift in [YEAR_MS, 0] {
        cluster.clocks.iter().for_each(|clock| clock.shift(shift));
        sleep(SECOND).await;
        assert_served(&cluster, &client, &mut last, YEAR_MS).await;
    }

    cluster.kill(cluster.leader().await).await;
    assert_served(&cluster, &client, &mut last, YEAR_MS).await;
}

#[tokio::test(start_paused = true)]
async fn single_node_rejects_calls_if_clock_steps_back_beyond_max_ahead() {
    for (max_ahead, serves) in [(60 * SECOND, false), (Duration::from_secs(3_600), true)] {
        let clock = Arc::new(TestClock::default());
        let options = Options { max_ahead, ..Options::default() };
        let raft = raft::Options::new(1, "node1:1");
        let storage = Storage::in_memory().unwrap();
        let node = TsoNode::start_with_clock(raft, storage, |builder| builder, options, None, clock.clone());
        let node = node.await.unwrap();
        node.raft().initialize([(1, "node1:1".to_owned())].into()).await.unwrap();
        sleep(5 * SECOND).await;
        let first = node.grant(1).unwrap().first;

        clock.shift(-600_000);
        sleep(SECOND).await;

        assert_eq!(node.is_serving(), serves);
        match node.grant(1) {
            Ok(grant) => {
                assert!(serves, "the node should have rejected the call");
                assert!(grant.first > first);
            }
            Err(error) => {
                assert!(!serves, "{error}");
                assert!(matches!(error, Error::ClockBehind { .. }), "{error}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_settles_on_node_with_good_disk_and_clock() {
    let cluster = Cluster::start(1).await;
    let raft = |id: u32| cluster.running[id as usize - 1].as_ref().unwrap().node.raft();
    sleep(10 * SECOND).await;
    raft(cluster.leader().await).transfer(1).await.unwrap();
    sleep(5 * SECOND).await;

    raft(1).disk().pretend(Usage { size: 0, free: RESERVE });
    cluster.clocks[1].shift(YEAR_MS);

    // Each round of transfers takes about two seconds, and has a 50% chance of ending at node 3.
    timeout(60 * SECOND, raft(3).leadership().wait_for(Leadership::is_leading)).await.unwrap().unwrap();

    let term = raft(3).status().term;
    sleep(10 * SECOND).await;
    assert_eq!(cluster.leader().await, 3, "leadership should stay at node 3");
    assert_eq!(raft(3).status().term, term, "leadership should stay at node 3");
    cluster.client().get().await.unwrap();
}
