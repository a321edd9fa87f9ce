//! G2: calls skip a lagging node, but only as long as the other nodes respond.

use futures_util::FutureExt;
use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{Configuration, Node, NodeErrorKind, NodeState, QuorumCall};
use tokio::time::{Instant, sleep};

use crate::common::{ECHO, MS, OnConfiguration, SECOND, Text, Transport, faulty, soon, text};

fn write(configuration: &Configuration, number: u64) -> QuorumCall<Text, Text> {
    configuration.quorum_call(&ECHO, Text { text: "x".repeat(64 << 10), number })
}

/// Starts three nodes and blocks all traffic to the last one until it is lagging.
async fn with_lagging_node() -> (Cluster, Configuration) {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.queue_limit(1)).unwrap();
    write(&configuration, 0).all().await.unwrap();

    cluster.faults(3).set_both(Traffic::Hold);
    while configuration.node(3).unwrap().state() != NodeState::Lagging {
        write(&configuration, 0).majority().await.unwrap();
    }

    // Make sure that the other two nodes have replied recently.
    write(&configuration, 0).majority().await.unwrap();
    (cluster, configuration)
}

#[tokio::test(start_paused = true)]
async fn lagging_node_is_used_when_another_is_skipped_or_fails() {
    let (cluster, configuration) = with_lagging_node().await;
    cluster.faults(3).set_both(Traffic::Forward);

    let skip_node1 = |request: &Text, node: &Node| (node.id() != 1).then(|| request.clone());
    configuration.quorum_call(&ECHO, text("x")).map_request(skip_node1).majority().await.unwrap();

    // The first call discovers that node 1 is failing, so the second one also uses node 3.
    let fail_on_node1 = || configuration.quorum_call(&ECHO, text("fail:1")).majority();
    let _ = fail_on_node1().await;
    assert_eq!(configuration.node(3).unwrap().state(), NodeState::Lagging);
    fail_on_node1().await.unwrap();

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn stragglers_report_lagging_node_as_failed_immediately() {
    let (cluster, configuration) = with_lagging_node().await;

    let call = configuration.quorum_call(&ECHO, text("hang:2")).first();
    let (_, mut stragglers) = call.with_stragglers().await.unwrap();
    let missed = stragglers.next().now_or_never().expect("should not wait for node 2").unwrap();
    assert!(matches!(missed.result.unwrap_err().kind(), NodeErrorKind::Lagging));
    assert_eq!(missed.node, 3);

    drop((stragglers, configuration));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn slow_node_receives_request_after_stragglers_are_dropped() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    write(&configuration, 0).all().await.unwrap();

    cluster.faults(3).set_both(Traffic::Hold);
    for number in 1..100 {
        drop(write(&configuration, number).majority().with_stragglers().await.unwrap());
    }

    assert!(configuration.node(3).unwrap().stats().queue.queued > 0, "some requests should still be queued");

    cluster.faults(3).set_both(Traffic::Forward);
    write(&configuration, 100).all().await.unwrap();
    assert_eq!(*nodes[2].seen.numbers.lock().unwrap(), (0..=100).collect::<Vec<_>>());

    drop(configuration);
    cluster.finish().await;
}

/// Two of the three nodes are reachable at all times. However, node 3 is still marked as lagging when node 2
/// stops responding, so calls have to use node 3 anyway.
#[tokio::test(start_paused = true)]
async fn lagging_node_is_used_when_another_stops_responding() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.queue_limit(1)).unwrap();
    write(&configuration, 0).all().await.unwrap();
    let state = || configuration.node(3).unwrap().state();

    cluster.faults(3).set_both(Traffic::Hold);
    let mut number = 0;
    while state() != NodeState::Lagging {
        number += 1;
        write(&configuration, number).majority().await.unwrap();
    }

    cluster.faults(3).set_both(Traffic::Forward);
    cluster.faults(2).set_both(Traffic::Hold);
    sleep(100 * MS).await;
    assert_eq!(state(), NodeState::Lagging);

    let start = Instant::now();
    write(&configuration, 1_000).majority().await.unwrap();
    assert!(start.elapsed() < 100 * MS, "{:?}", start.elapsed());

    cluster.faults(2).set_both(Traffic::Forward);
    soon("node 3 catches up", 10 * SECOND, || state() == NodeState::Connected).await;
    write(&configuration, 1_001).all().await.unwrap();
    for node in nodes {
        assert!(node.seen.numbers.lock().unwrap().is_sorted(), "node {}", node.id);
    }

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn close_does_not_wait_for_a_lagging_node() {
    let (mut cluster, _nodes) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.queue_limit(1)).unwrap();
    configuration.wait_connected().await.unwrap();
    let lags = || configuration.node(3).unwrap().state() == NodeState::Lagging;

    for caught_up in [false, true] {
        cluster.faults(3).set_both(Traffic::Hold);
        while !lags() {
            write(&configuration, 0).majority().await.unwrap();
        }
        cluster.faults(3).set_both(Traffic::Forward);
        if caught_up {
            soon("node 3 catches up", 10 * SECOND, || !lags()).await;
        }
    }

    let start = Instant::now();
    configuration.close().await;
    assert!(start.elapsed() < SECOND, "{:?}", start.elapsed());
    cluster.finish().await;
}

/// G5: the error lists a node that received the request but has not replied, even though the call fails
/// regardless of its reply.
#[tokio::test(start_paused = true)]
async fn failed_call_lists_the_node_that_has_not_replied() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.queue_limit(1)).unwrap();
    write(&configuration, 0).all().await.unwrap();

    cluster.faults(3).set_both(Traffic::Hold);
    while configuration.node(3).unwrap().state() != NodeState::Lagging {
        write(&configuration, 0).majority().await.unwrap();
    }

    cluster.faults(2).set(Direction::ToClient, Traffic::Hold);
    let error = configuration.quorum_call(&ECHO, text("fail:1")).majority().await.unwrap_err();

    assert_eq!(
        error.nodes().iter().map(|error| error.node().get()).collect::<Vec<_>>(),
        [1, 2, 3],
        "{error}"
    );
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(nodes[1].seen.texts.lock().unwrap().last().unwrap(), "fail:1");

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn node_state_reflects_lag_on_any_order_key() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    write(&configuration, 0).order_key(1).all().await.unwrap();

    cluster.faults(3).set_both(Traffic::Hold);
    let node = configuration.node(3).unwrap();
    while node.stats().missed == 0 {
        write(&configuration, 0).order_key(1).majority().await.unwrap();
    }
    assert_eq!(node.state(), NodeState::Lagging);

    cluster.faults(3).set_both(Traffic::Forward);
    sleep(2 * SECOND).await;
    assert_eq!(node.state(), NodeState::Connected);
}
