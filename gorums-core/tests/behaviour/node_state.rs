//! Watching a node's connection state, and the leak checks in `Cluster::finish`.

use crate::common::{ECHO, OnConfiguration, OnNode, SECOND, Transport, faulty, spawn, text, within};
use futures_util::{Stream, StreamExt};
use gorums_core::testing::{Cluster, Traffic};
use gorums_core::{NodeId, NodeState};

#[tokio::test(start_paused = true)]
async fn state_stream_reports_outage_and_recovery() {
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let configuration = cluster.configuration();
    let node = configuration.node(2).unwrap();
    let mut states = node.states();
    let mut next = async || within("state", states.next()).await;

    assert_eq!(next().await, Some(NodeState::Idle));
    configuration.wait_connected().await.unwrap();
    assert_eq!(next().await, Some(NodeState::Connected));

    cluster.kill(2).await;
    assert_eq!(next().await, Some(NodeState::Unreachable));
    tokio::time::sleep(30 * SECOND).await;
    assert_eq!(node.state(), NodeState::Unreachable);
    let why = node.connect_error().unwrap().to_string();
    assert!(why.contains("node2:1"), "{why}");

    cluster.start(2).await;
    assert_eq!(
        next().await,
        Some(NodeState::Connected),
        "an outage is reported once, however many dials fail"
    );
    assert!(node.connect_error().is_none());

    cluster.finish().await;
    assert_eq!(next().await, Some(NodeState::Closed));
    assert_eq!(next().await, None);
}

/// Collects node ids from the stream until it has been idle for a minute, and returns them sorted.
async fn collect_ids(connections: &mut (impl Stream<Item = NodeId> + Unpin)) -> Vec<u32> {
    let mut nodes = Vec::new();
    while let Ok(Some(node)) = tokio::time::timeout(60 * SECOND, connections.next()).await {
        nodes.push(node.get());
    }
    nodes.sort_unstable();
    nodes
}

#[tokio::test(start_paused = true)]
async fn new_connections_are_reported_even_to_a_slow_reader() {
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let configuration = cluster.configuration();
    let mut connections = configuration.new_connections();

    assert_eq!(collect_ids(&mut connections).await, [0; 0], "watching should not trigger a dial");
    configuration.wait_connected().await.unwrap();
    assert_eq!(collect_ids(&mut connections).await, [1, 2]);
    assert_eq!(
        collect_ids(&mut configuration.new_connections()).await,
        [1, 2],
        "a late reader should see existing connections"
    );

    cluster.kill(2).await;
    assert_eq!(collect_ids(&mut connections).await, [0; 0], "failed dials should not be reported");
    cluster.start(2).await;
    assert_eq!(collect_ids(&mut connections).await, [2]);

    for _ in 0..2 {
        cluster.faults(1).reset();
        tokio::time::sleep(10 * SECOND).await;
    }
    assert_eq!(collect_ids(&mut connections).await, [1], "missed reconnects should be reported once");

    configuration.node(2).unwrap().rpc(&ECHO, text("hello")).order_key(3).await.unwrap();
    assert_eq!(collect_ids(&mut connections).await, [2], "a stream for another order key should be reported");

    drop(configuration);
    cluster.finish().await;
    assert_eq!(within("the end", connections.next()).await, None);
}

#[tokio::test(start_paused = true)]
async fn new_connections_exclude_the_local_node() {
    let test = crate::common::Test::new(1);
    let cluster = Cluster::of_systems(3, move |bound| bound.add_service(test.clone())).await;
    let mut connections = cluster.system(2).configuration().new_connections();
    assert_eq!(collect_ids(&mut connections).await, [1, 3]);
    cluster.finish().await;
    assert_eq!(within("the end", connections.next()).await, None);
}

async fn one_node() -> Cluster {
    crate::common::cluster_of(&[crate::common::Test::new(1)]).await
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "1 calls in flight")]
async fn finish_detects_a_call_in_flight() {
    let mut cluster = one_node().await;
    let configuration = cluster.configuration();
    let call = configuration.quorum_call(&ECHO, text("hang")).send();
    cluster.finish().await;
    drop(call);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "1 handlers on node 1")]
async fn finish_detects_a_leaked_handler() {
    let mut cluster = one_node().await;
    let configuration = cluster.configuration();
    let call = configuration.quorum_call(&ECHO, text("sleep:60000")).timeout(SECOND).all();
    call.await.unwrap_err();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "1 runtime tasks")]
async fn finish_detects_a_leaked_task() {
    let cluster = one_node().await;
    spawn(std::future::pending::<()>());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn faults_do_not_cause_leaks() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.timeout(SECOND)).unwrap();
    configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();

    cluster.faults(1).set_both(Traffic::Hold);
    cluster.faults(2).set_both(Traffic::StopReading);
    configuration.quorum_call(&ECHO, text("x")).all().await.unwrap_err();

    cluster.restart(3).await;
    let node = configuration.node(3).unwrap();
    node.rpc(&ECHO, text("x")).wait_for_ready(true).await.unwrap();

    drop(configuration);
    cluster.finish().await;
}
