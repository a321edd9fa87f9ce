//! Back-to-back quorum calls at full speed, none of which may be incomplete or out of order.
//!
//! Based on `TestSystemLocalDispatchContention` from Go Gorums, where such calls occasionally ended as
//! incomplete. This is the long version, which runs directly over TCP. `from_gorums` runs the test at its
//! original length, over each transport.

use crate::common::{Cluster, ECHO, OnConfiguration, Test, Text, number};
use gorums_core::Configuration;

/// Returns the number of calls to make in each test, which `GORUMS_CALLS` can override.
fn calls() -> u64 {
    std::env::var("GORUMS_CALLS").map_or(3_000, |calls| calls.parse().expect("GORUMS_CALLS is a number"))
}

type Call = gorums_core::QuorumCall<Text, Text>;
type Terminal = fn(Call) -> gorums_core::QuorumFuture<Text, Text>;

const MAJORITY_AND_ALL: [Terminal; 2] = [Call::majority, Call::all];
const FIRST_AND_ALL: [Terminal; 2] = [Call::first, Call::all];

async fn alternate(local_node: bool, terminals: [Terminal; 2]) {
    let cluster = Cluster::start(if local_node { 2 } else { 3 }).await;
    let addresses = cluster.addresses.iter().map(ToString::to_string);
    let mut builder = Configuration::builder().nodes(addresses);
    let local = Test::new(3);
    if local_node {
        builder = builder.local_node(3, local.clone());
    }
    let configuration = builder.connect_lazy().unwrap();

    let calls = calls();
    for call in 0..calls {
        let terminal = terminals[call as usize % 2];
        let result = terminal(configuration.quorum_call(&ECHO, number(call))).await;
        assert!(result.is_ok(), "call {call}: {}", result.unwrap_err());
    }
    configuration.quorum_call(&ECHO, number(calls)).all().await.unwrap();

    let in_order: Vec<_> = (0..=calls).collect();
    for index in 0..cluster.nodes.len() {
        assert!(cluster.seen(index) == in_order, "node {} saw calls out of order or not at all", index + 1);
    }
    if local_node {
        assert!(*local.seen.numbers.lock().unwrap() == in_order, "the local node saw calls out of order");
    }

    assert_eq!(configuration.pending(), 0);
    assert!(configuration.iter().all(|node| node.pending() == 0));
    assert!(configuration.iter().all(|node| node.stats().queue.queued == 0));
    configuration.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn alternating_majority_and_all_stay_in_order_on_two_threads() {
    alternate(false, MAJORITY_AND_ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn alternating_first_and_all_stay_in_order_on_two_threads() {
    alternate(false, FIRST_AND_ALL).await;
}

#[tokio::test]
#[ignore = "slow: runs for a fixed time"]
async fn alternating_majority_and_all_calls_stay_in_order_on_one_thread() {
    alternate(false, MAJORITY_AND_ALL).await;
}

#[tokio::test]
#[ignore = "slow: runs for a fixed time"]
async fn alternating_first_and_all_stay_in_order_on_one_thread() {
    alternate(false, FIRST_AND_ALL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn local_node_sees_requests_in_order_on_two_threads() {
    alternate(true, MAJORITY_AND_ALL).await;
}

#[tokio::test]
#[ignore = "slow: runs for a fixed time"]
async fn local_node_sees_requests_in_order_on_one_thread() {
    alternate(true, FIRST_AND_ALL).await;
}
