//! Tests when and how a call with `Stage::balanced_after` hedges.

use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::quorum::{Grid, gather};
use gorums_core::{Code, Node, NodeId, Retry, Stage};
use tokio::time::Instant;

use super::{READ_TIME, assert_even_shares, equal_nodes, set_all};
use crate::common::OnNode;
use crate::staged::cluster::{Action, MS, Nodes, READ};

const DELAY: Duration = Duration::from_millis(40);

/// A stage that asks node 1 first.
fn in_order() -> Stage {
    Stage::balanced_after(DELAY).in_order()
}

/// Starts `size` nodes, of which the first `hung` ones hang.
async fn with_hung_nodes(size: u32, hung: usize) -> Nodes {
    let nodes = equal_nodes(size).await;
    (1..=hung).for_each(|id| nodes.set(id, Action::Hang));
    nodes
}

#[tokio::test(start_paused = true)]
async fn calls_are_spread_evenly() {
    let nodes = equal_nodes(5).await;

    for _ in 0..100 {
        nodes.call().staged(Stage::balanced_after(DELAY)).majority().await.unwrap();
    }

    assert_eq!(nodes.requests(), 300);
    assert_even_shares(&nodes, 60);
}

#[tokio::test(start_paused = true)]
async fn call_hedges_after_the_delay_and_whenever_its_age_has_doubled() {
    let nodes = with_hung_nodes(5, 3).await;
    let start = Instant::now();

    nodes.call().staged(in_order()).first().await.unwrap();

    assert_eq!(nodes.asked_after(start), [Some(0), Some(40), Some(80), Some(160), None]);
}

#[tokio::test(start_paused = true)]
async fn each_hedges_like_a_call() {
    let nodes = with_hung_nodes(4, 2).await;
    let read = |node: Node| node.rpc(&READ, String::new());
    let start = Instant::now();

    nodes.configuration.each(read).staged(in_order()).first().await.unwrap();

    assert_eq!(nodes.asked_after(start), [Some(0), Some(40), Some(80), None]);
}

#[tokio::test(start_paused = true)]
async fn hedge_replaces_every_late_node_of_a_larger_first_stage() {
    let nodes = with_hung_nodes(5, 2).await;
    let start = Instant::now();

    nodes.call().staged(in_order().size(2)).first().await.unwrap();

    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(40), Some(40), None]);
}

#[tokio::test(start_paused = true)]
async fn hedge_completes_another_row_of_a_grid() {
    let rows = [[1, 2], [3, 4], [5, 6]].map(|row| row.into_iter().filter_map(NodeId::new));
    let grid = Grid::new(rows).unwrap();
    let nodes = with_hung_nodes(6, 1).await;
    let start = Instant::now();

    nodes.call().staged(in_order()).decide(gather(grid.rows())).await.unwrap();

    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(40), Some(40), None, None]);
}

#[tokio::test(start_paused = true)]
async fn hedge_begins_another_round_if_only_failed_nodes_remain() {
    let nodes = with_hung_nodes(2, 1).await;
    nodes.set(2, Action::FailWith(Code::Unavailable));
    let read = |node: Node| node.rpc(&READ, String::new());
    let call = nodes.configuration.each(read).staged(in_order()).retry(Retry::up_to(3).rounds());

    let recovery = async {
        tokio::time::sleep(DELAY + MS).await;
        nodes.set(2, Action::Reply(READ_TIME));
    };
    let (reply, ()) = tokio::join!(call.first(), recovery);

    assert_eq!(reply.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn each_running_call_that_has_hedged_postpones_the_others() {
    let nodes = with_hung_nodes(2, 1).await;
    nodes.set(2, Action::Reply(500 * MS));
    let start = Instant::now();

    join_all((0..3).map(|_| nodes.call().staged(in_order()).first())).await;

    let asked = nodes.peers[1].asked.lock().unwrap();
    let hedges: Vec<_> = asked.iter().map(|request| request.at - start).collect();
    assert_eq!(hedges, [DELAY, 2 * DELAY, 3 * DELAY]);
}

#[tokio::test(start_paused = true)]
async fn wasted_hedges_do_not_postpone_later_ones() {
    let nodes = equal_nodes(2).await;
    set_all(&nodes, Action::Reply(900 * MS));

    for _ in 0..10 {
        let start = Instant::now();
        nodes.call().staged(in_order()).first().await.unwrap();

        assert_eq!(nodes.asked_after(start), [Some(0), Some(40)]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_errors_replace_a_node_if_the_delay_exceeds_the_timeout() {
    for delay in [1_001 * MS, Duration::MAX] {
        let nodes = with_hung_nodes(3, 2).await;
        nodes.set(1, Action::FailWith(Code::Internal));
        let start = Instant::now();

        nodes.call().staged(Stage::balanced_after(delay).in_order()).first().await.unwrap_err();

        assert_eq!(nodes.asked_after(start), [Some(0), Some(0), None], "{delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn zero_delay_is_rounded_up() {
    let nodes = with_hung_nodes(3, 2).await;
    let start = Instant::now();

    nodes.call().staged(Stage::balanced_after(Duration::ZERO).in_order()).first().await.unwrap();

    assert_eq!(nodes.asked_after(start), [Some(0), Some(1), Some(2)]);
}

/// Each call ends before the hung node would count as late without the hedge.
#[tokio::test(start_paused = true)]
async fn hung_node_is_avoided_despite_a_short_delay() {
    let nodes = with_hung_nodes(3, 1).await;

    for _ in 0..100 {
        nodes.call().staged(Stage::balanced_after(READ_TIME + MS)).first().await.unwrap();
    }

    assert!(nodes.requests() <= 105, "{}", nodes.requests());
}
