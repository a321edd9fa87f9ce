//! Tests which nodes a balanced stage chooses, mostly with one call at a time. See the `load` tests for its
//! behaviour under load.

mod automatic_delay;
mod stated_delay;

use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::quorum::{Grid, gather};
use gorums_core::testing::Cluster;
use gorums_core::{Clients, Code, Node, NodeId, Retry, Server, Stage};

use super::cluster::{Action, MS, Nodes, READ};
use crate::common::{ECHO, OnConfiguration, OnNode, Test, text};

const READ_TIME: Duration = Duration::from_millis(10);

async fn equal_nodes(size: u32) -> Nodes {
    let nodes = Nodes::unmeasured(size).await;
    set_all(&nodes, Action::Reply(READ_TIME));
    nodes
}

fn set_all(nodes: &Nodes, action: Action) {
    (1..=nodes.peers.len()).for_each(|id| nodes.set(id, action));
}

#[track_caller]
fn assert_even_shares(nodes: &Nodes, requests_per_node: usize) {
    let counts: Vec<_> = nodes.peers.iter().map(|peer| peer.asked.lock().unwrap().len()).collect();
    for count in &counts {
        assert!(count.abs_diff(requests_per_node) <= requests_per_node / 10, "{counts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_are_spread_evenly() {
    let nodes = equal_nodes(5).await;

    for _ in 0..100 {
        nodes.call().staged(Stage::balanced()).majority().await.unwrap();
    }

    assert_eq!(nodes.requests(), 300);
    assert_even_shares(&nodes, 60);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn burst_on_new_configuration_is_spread_evenly() {
    let mut nodes = equal_nodes(5).await;
    let unconnected = nodes.cluster.configuration();

    let read = |_| unconnected.quorum_call(&READ, String::new()).staged(Stage::balanced()).first();
    for result in join_all((0..500).map(read)).await {
        result.unwrap();
    }

    assert_even_shares(&nodes, 100);
}

#[tokio::test(start_paused = true)]
async fn calls_are_spread_over_the_quorums_of_a_quorum_system() {
    let nodes = equal_nodes(6).await;
    let rows = [[1, 2], [3, 4], [5, 6]].map(|row| row.into_iter().filter_map(NodeId::new));
    let grid = Grid::new(rows).unwrap();

    for _ in 0..150 {
        nodes.call().staged(Stage::balanced()).decide(gather(grid.rows())).await.unwrap();
    }

    assert_eq!(nodes.requests(), 300);
    assert_even_shares(&nodes, 50);
}

#[tokio::test(start_paused = true)]
async fn balanced_each_calls_are_spread_evenly_over_nodes_and_clients() {
    let nodes = equal_nodes(3).await;
    let clients = Clients::new(nodes.configuration.iter().map(|node| (node.id(), node.clone()))).unwrap();
    let read = |node: Node| node.rpc(&READ, String::new());

    for _ in 0..60 {
        nodes.configuration.each(read).staged(Stage::balanced()).first().await.unwrap();
    }
    assert_even_shares(&nodes, 20);

    nodes.clear_requests();
    for _ in 0..60 {
        clients.clone().each(read).staged(Stage::balanced()).first().await.unwrap();
    }
    assert_even_shares(&nodes, 20);
}

#[tokio::test(start_paused = true)]
async fn node_that_alone_returns_errors_is_avoided() {
    let nodes = equal_nodes(3).await;
    nodes.set(1, Action::FailWith(Code::InvalidArgument));

    for _ in 0..100 {
        nodes.call().staged(Stage::balanced()).first().await.unwrap();
    }

    assert!(nodes.requests() <= 105, "{}", nodes.requests());
}

/// Node 1 stays connected, but has no stream to spare for the order key.
#[tokio::test(start_paused = true)]
async fn node_that_cannot_open_the_order_keys_stream_is_avoided() {
    let server = |id: NodeId| {
        let max_streams = if id.get() == 1 { 1 } else { 2 };
        Server::builder().add_service(Test::new(1)).max_streams(max_streams)
    };
    let mut cluster = Cluster::in_memory(3, server).await;
    let nodes = cluster.configuration();
    let limited = nodes.node(1).unwrap();

    // After one attempt has failed, requests with this key fail immediately.
    limited.rpc(&ECHO, text("x")).order_key(1).await.unwrap_err();

    for _ in 0..100 {
        let call = nodes.quorum_call(&ECHO, text("x")).order_key(1);
        call.staged(Stage::balanced()).first().await.unwrap();
    }

    let requests = limited.stats().queue.offered;
    assert!(requests <= 10, "node 1 was asked {requests} times");
}

#[tokio::test(start_paused = true)]
async fn dropped_calls_leave_no_requests_pending() {
    let nodes = equal_nodes(3).await;
    for _ in 0..20 {
        let call = nodes.call().staged(Stage::balanced().in_order()).first();
        tokio::time::timeout(MS, call).await.unwrap_err();
    }
    nodes.clear_requests();

    for _ in 0..60 {
        nodes.call().staged(Stage::balanced()).first().await.unwrap();
    }

    assert_even_shares(&nodes, 20);
}

#[tokio::test(start_paused = true)]
async fn retry_with_rounds_asks_failed_nodes_again() {
    let nodes = equal_nodes(3).await;
    set_all(&nodes, Action::FailWith(Code::Unavailable));
    let read = |node: Node| node.rpc(&READ, String::new());
    let call = nodes.configuration.each(read).staged(Stage::balanced()).retry(Retry::up_to(2).rounds());

    call.first().await.unwrap_err();

    assert_eq!(nodes.requests(), 6);
}
