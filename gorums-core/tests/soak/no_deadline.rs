//! Calls without an explicit deadline, to nodes that never reply.

use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{Code, NodeError, NodeErrorKind, NodeId, QuorumErrorKind, Server};
use test_support::soak::{alone, length, report};
use test_support::{MS, SECOND};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::common::OnConfiguration;
use crate::tools::*;

const RATE: u32 = 200;
/// A configuration's default timeout.
const DEADLINE: Duration = Duration::from_secs(5);

/// G3 and G4, on a paused clock. The handlers hold the turn, so requests pile up behind the first one.
#[tokio::test(start_paused = true)]
#[ignore = "slow: runs for a fixed time"]
async fn calls_without_a_deadline_time_out_behind_hung_handler() {
    never_answered(HANG, cluster_in_memory().await, "the first handler hangs, simulated").await;
}

/// The handlers release their turn, so all of them hang concurrently.
#[tokio::test(start_paused = true)]
#[ignore = "slow: runs for a fixed time"]
async fn calls_without_a_deadline_time_out_when_all_handlers_hang() {
    never_answered(RELEASE_AND_HANG, cluster_in_memory().await, "all handlers hang, simulated").await;
}

/// Runs both of the preceding scenarios over TCP, on the real clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn calls_without_a_deadline_end_over_tcp() {
    let _alone = alone().await;
    never_answered(HANG, over_tcp(3).await.0, "the first handler hangs, over TCP").await;
    never_answered(RELEASE_AND_HANG, over_tcp(3).await.0, "all handlers hang, over TCP").await;
}

async fn cluster_in_memory() -> Cluster {
    Cluster::in_memory(3, |_: NodeId| Server::builder().add_service(Soak::default())).await
}

async fn never_answered(what: u32, mut cluster: Cluster, how: &str) {
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();

    let mut tick = interval(SECOND / RATE);
    // Do not catch up on missed ticks, so that the rate is an upper bound.
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut calls = JoinSet::new();
    let mut max_pending = 0;
    let mut max_pending_per_node = 0;
    for number in 1..=u64::from(length(7, 30) * RATE) {
        tick.tick().await;
        let call = configuration.quorum_call(&CALL, Item { what, ..item(1, number) }).send();
        calls.spawn(async move {
            let start = Instant::now();
            let error = call.majority().await.unwrap_err();
            assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");

            // A node also reports a request that expired in its queue, and that report sometimes beats the
            // caller's timer.
            let is_late = |node: &NodeError| match node.kind() {
                NodeErrorKind::DeadlineExceeded => true,
                NodeErrorKind::Status(status) => status.code() == Code::DeadlineExceeded,
                _ => false,
            };
            assert!(error.nodes().iter().all(is_late), "{error}");
            assert_eq!(error.nodes().len(), 3, "{error}");
            start.elapsed()
        });

        max_pending = max_pending.max(configuration.pending());
        let busiest_node = configuration.iter().map(gorums_core::Node::pending).max().unwrap();
        max_pending_per_node = max_pending_per_node.max(busiest_node);
    }

    let took: Vec<_> = calls.join_all().await;
    let shortest = took.iter().min().unwrap();
    let longest = took.iter().max().unwrap();
    report(
        "no deadline given",
        &format!(
            "{how}: {} calls ended after {shortest:?} to {longest:?}, at most {max_pending} in flight",
            took.len()
        ),
    );

    assert!(*shortest >= 4_800 * MS, "{shortest:?} to {longest:?}");
    assert!(*longest <= 6 * SECOND, "{shortest:?} to {longest:?}");
    let bound = RATE as usize * DEADLINE.as_secs() as usize * 11 / 10;
    assert!((bound / 2..=bound).contains(&max_pending), "{max_pending} calls in flight");
    assert!(max_pending_per_node <= bound, "{max_pending_per_node} replies pending from one node");
    assert_eq!(configuration.pending(), 0);
    assert!(configuration.iter().all(|node| node.pending() == 0));
    assert!(configuration.iter().all(|node| node.stats().queue.queued == 0));
    assert_counters_add_up(&configuration);
    assert!(configuration.iter().all(|node| node.stats().connections == 1));

    drop(configuration);
    cluster.finish().await;
}
