//! Tests which nodes a staged call asks, and when.

use gorums_core::{Decision, MetadataMap, NodeState, QuorumFunction, ReplySet, Stage};
use tokio::time::{Instant, sleep};

use crate::staged::cluster::{Action, MS, Nodes, later};

#[tokio::test(start_paused = true)]
async fn fast_quorum_means_other_nodes_are_never_asked() {
    let nodes = Nodes::measured(5).await;

    let start = Instant::now();
    assert_eq!(nodes.call().staged(later()).majority().await.unwrap(), 1);
    assert_eq!(start.elapsed(), 3 * MS);
    nodes.assert_idle();

    sleep(100 * MS).await;
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), None, None]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn slow_node_triggers_second_stage_exactly_after_delay() {
    let nodes = Nodes::measured(5).await;
    nodes.set(2, Action::Hang);

    let start = Instant::now();
    let mut metadata = MetadataMap::new();
    metadata.insert("x-trace", "seven".parse().unwrap());
    nodes.call().metadata(metadata).staged(later()).majority().await.unwrap();

    assert_eq!(start.elapsed(), 24 * MS, "node 4 should complete the quorum");
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(20), None]);
    for (peer, left) in nodes.peers.iter().zip([1_000, 1_000, 1_000, 980]) {
        let asked = peer.asked.lock().unwrap().pop().unwrap();
        assert_eq!(asked.request, "read");
        assert_eq!(asked.trace.as_deref(), Some("seven"));
        assert_eq!(asked.remaining, left * MS, "every stage should share the caller's deadline");
    }

    let latency = nodes.configuration.node(4).unwrap().latency().unwrap();
    assert_eq!(latency, 4 * MS, "latency should be measured from the start of the node's stage");

    sleep(1_000 * MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn failed_node_is_replaced_immediately() {
    let nodes = Nodes::measured(5).await;
    nodes.set(1, Action::Fail(MS));

    let start = Instant::now();
    assert_eq!(nodes.call().staged(later()).majority().await.unwrap(), 2);
    assert_eq!(start.elapsed(), 5 * MS);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(1), None]);

    nodes.set(4, Action::Fail(MS));
    nodes.clear_requests();
    let start = Instant::now();
    nodes.call().staged(later()).majority().await.unwrap();
    assert_eq!(start.elapsed(), 7 * MS);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(1), Some(2)]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn failure_that_coincides_with_replies_triggers_only_one_extra_request() {
    let nodes = Nodes::measured(5).await;
    nodes.set(3, Action::Fail(2 * MS));
    nodes.set(1, Action::Reply(2 * MS));

    let start = Instant::now();
    nodes.call().staged(later()).majority().await.unwrap();
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(2), None]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn down_node_is_asked_last_and_only_when_needed() {
    let mut nodes = Nodes::measured(5).await;
    nodes.cluster.kill(2).await;
    while nodes.configuration.node(2).unwrap().state() != NodeState::Unreachable {
        sleep(MS).await;
    }

    let start = Instant::now();
    nodes.call().staged(later()).majority().await.unwrap();
    assert_eq!(nodes.asked_after(start), [Some(0), None, Some(0), Some(0), None]);
    assert_eq!(start.elapsed(), 4 * MS);

    nodes.clear_requests();
    let start = Instant::now();
    nodes.call().staged(later()).threshold(4).await.unwrap();
    assert_eq!(start.elapsed(), 5 * MS);

    let error = nodes.call().staged(later()).all().await.unwrap_err();
    assert_eq!(error.needed(), 5, "{error}");
    assert_eq!(error.nodes().len() + error.replies(), 5, "{error}");

    sleep(10 * MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn each_terminal_asks_only_as_many_nodes_as_it_needs() {
    let nodes = Nodes::measured(5).await;

    let start = Instant::now();
    nodes.call().staged(later()).first().await.unwrap();
    assert_eq!(nodes.requests(), 1);
    nodes.call().staged(later()).threshold(2).await.unwrap();
    assert_eq!(nodes.requests(), 3);
    nodes.call().staged(later().size(4)).threshold(2).await.unwrap();
    assert_eq!(nodes.requests(), 7, "an explicit size should override the number of nodes needed");

    sleep(10 * MS).await;
    nodes.clear_requests();
    nodes.call().staged(later()).majority().await.unwrap();
    assert_eq!(nodes.requests(), 3);

    nodes.clear_requests();
    let again = Instant::now();
    nodes.call().staged(later()).all().await.unwrap();
    assert_eq!(nodes.asked_after(again), [Some(0); 5], "`all` should behave like a plain call");
    assert_eq!(again.elapsed(), 5 * MS);
    assert!(start.elapsed() < 30 * MS);
    nodes.finish().await;
}

/// Returns a quorum function that waits for `count` successful replies, and adds up their node ids.
fn sum(count: usize) -> impl FnMut(&mut ReplySet<u64>) -> Option<u64> {
    move |replies| {
        let sum = replies.successes().map(|(_, id)| *id).sum();
        (replies.success_count() == count).then_some(sum)
    }
}

#[tokio::test(start_paused = true)]
async fn undecided_quorum_function_triggers_next_stage() {
    let nodes = Nodes::measured(5).await;

    let start = Instant::now();
    assert_eq!(nodes.call().staged(later().size(2)).quorum(sum(2)).await.unwrap(), 3);
    assert_eq!(nodes.requests(), 2);
    assert_eq!(start.elapsed(), 2 * MS);

    nodes.clear_requests();
    let start = Instant::now();
    assert_eq!(nodes.call().staged(later()).quorum(sum(4)).await.unwrap(), 10);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(3), Some(3)]);

    sleep(10 * MS).await;
    nodes.set(1, Action::Fail(MS));
    nodes.clear_requests();
    let start = Instant::now();
    assert_eq!(nodes.call().staged(later().size(2)).quorum(sum(2)).await.unwrap(), 5);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(1), None, None]);
    nodes.finish().await;
}

/// A quorum function that takes replies out of the set as they arrive, and gives up after two failures.
struct Taking(usize);

impl QuorumFunction<u64> for Taking {
    type Output = usize;

    fn decide(&mut self, replies: &mut ReplySet<u64>) -> Decision<usize> {
        self.0 += replies.take_successes().len();
        match (self.0, replies.failure_count()) {
            (4.., _) => Decision::Reached(self.0),
            (_, 2..) => Decision::Impossible,
            _ => Decision::Pending,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn quorum_function_can_take_replies_and_give_up() {
    let nodes = Nodes::measured(5).await;

    let start = Instant::now();
    assert_eq!(nodes.call().staged(later()).quorum(Taking(0)).await.unwrap(), 4);
    assert_eq!(start.elapsed(), 7 * MS);

    sleep(10 * MS).await;
    nodes.set(1, Action::Fail(MS));
    nodes.set(2, Action::Fail(MS));
    nodes.clear_requests();
    let error = nodes.call().staged(later()).quorum(Taking(0)).await.unwrap_err();
    assert_eq!(error.nodes().len(), 5, "{error}");
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn hung_node_delays_calls_only_until_known_to_be_slow() {
    let nodes = Nodes::measured(5).await;
    nodes.set(1, Action::Hang);

    let mut delayed = 0;
    for _ in 0..20 {
        let start = Instant::now();
        nodes.call().staged(Stage::balanced_after(20 * MS)).majority().await.unwrap();
        delayed += u32::from(start.elapsed() >= 20 * MS);
    }

    assert!((1..=2).contains(&delayed), "{delayed} of 20 calls were delayed");
    sleep(1_000 * MS).await;
    nodes.finish().await;
}
