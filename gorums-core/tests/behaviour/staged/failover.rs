//! Tests RPCs that fail over from one node to the next.

use gorums_core::{CallType, Code, Method, NodeError, NodeErrorKind, NodeId, Rpc};
use tokio::time::{Instant, sleep};

use crate::common::{OnNode, spawn};
use crate::staged::cluster::{Action, MS, Nodes, READ};

const SAFE: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc).idempotent();

/// Returns a failover call that starts at node 1. The other nodes follow in order of latency, so node 2 comes
/// before node 3.
fn call(nodes: &Nodes, method: &'static Method<String, u64>) -> Rpc<String, u64> {
    let first = &nodes.configuration.nodes()[0];
    first.rpc(method, "read".to_owned()).timeout(900 * MS).failover(&nodes.configuration)
}

fn code(error: &NodeError) -> Option<Code> {
    error.status().map(gorums_core::Status::code)
}

#[tokio::test(start_paused = true)]
async fn next_node_is_asked_as_soon_as_one_fails() {
    let nodes = Nodes::measured(3).await;
    assert_eq!(call(&nodes, &READ).await.unwrap(), 1);
    assert_eq!(nodes.requests(), 1);

    nodes.set(1, Action::Fail(10 * MS));
    let start = Instant::now();
    assert_eq!(call(&nodes, &READ).await.unwrap(), 2);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(10), None]);

    nodes.set(2, Action::Fail(MS));
    nodes.set(3, Action::Fail(MS));
    let error = call(&nodes, &READ).await.unwrap_err();
    assert_eq!(error.node().get(), 3, "{error}");
    assert_eq!(code(&error), Some(Code::FailedPrecondition), "{error}");
    assert!(!error.is_ambiguous(), "{error}");
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn not_found_status_ends_failover() {
    let nodes = Nodes::measured(3).await;
    nodes.set(1, Action::Fail(MS));
    nodes.set(2, Action::FailWith(Code::NotFound));

    for method in [&READ, &SAFE] {
        let error = call(&nodes, method).await.unwrap_err();
        assert_eq!(error.node().get(), 2, "{error}");
        assert_eq!(code(&error), Some(Code::NotFound), "{error}");
    }

    assert!(nodes.peers[2].asked.lock().unwrap().is_empty());
    nodes.finish().await;
}

/// Each node gets an equal share of the remaining time.
#[tokio::test(start_paused = true)]
async fn idempotent_failover_moves_past_hung_nodes() {
    let nodes = Nodes::measured(3).await;
    nodes.set(1, Action::Hang);
    nodes.set(2, Action::Hang);

    let start = Instant::now();
    assert_eq!(call(&nodes, &SAFE).await.unwrap(), 3);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(300), Some(600)]);
    sleep(MS).await;
    assert_eq!(nodes.cancellations(), [1, 1, 0], "the requests to the hung nodes should be cancelled");

    nodes.set(3, Action::Hang);
    let error = call(&nodes, &SAFE).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
    assert!(error.is_ambiguous(), "{error}");

    sleep(MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn request_that_may_have_run_fails_over_only_if_idempotent() {
    let mut nodes = Nodes::measured(3).await;
    nodes.set(1, Action::Hang);

    let start = Instant::now();
    let error = call(&nodes, &READ).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(start.elapsed(), 900 * MS);

    let lost = spawn(call(&nodes, &READ).send());
    let safe = spawn(call(&nodes, &SAFE).send());
    sleep(MS).await;
    nodes.cluster.kill(1).await;

    let error = lost.await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(nodes.asked_after(start)[1..], [None, None], "no other node should be asked");
    assert_eq!(safe.await.unwrap().unwrap(), 2);
    nodes.finish().await;
}

/// Even if the last node did not execute the request, an earlier node may have.
#[tokio::test(start_paused = true)]
async fn error_is_ambiguous_if_any_node_may_have_handled_request() {
    let nodes = Nodes::measured(2).await;
    // Node 1 responds as if one of its own nested calls had timed out.
    nodes.set(1, Action::FailWith(Code::DeadlineExceeded));
    nodes.set(2, Action::Fail(MS));

    let error = call(&nodes, &SAFE).await.unwrap_err();
    assert_eq!(error.node(), 2, "{error}");
    assert!(error.is_ambiguous(), "{error}");

    let error = call(&nodes, &READ).await.unwrap_err();
    assert_eq!(error.node(), 1, "{error}");
    assert!(error.is_ambiguous(), "{error}");
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn final_status_is_ambiguous_while_earlier_node_hangs() {
    let nodes = Nodes::measured(3).await;
    nodes.set(1, Action::Hang);
    nodes.set(2, Action::FailWith(Code::NotFound));

    let error = call(&nodes, &SAFE).await.unwrap_err();
    assert_eq!(code(&error), Some(Code::NotFound), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    sleep(MS).await;
    assert_eq!(nodes.cancellations(), [1, 0, 0]);

    nodes.set(1, Action::Fail(MS));
    let error = call(&nodes, &SAFE).await.unwrap_err();
    assert_eq!(code(&error), Some(Code::NotFound), "{error}");
    assert!(!error.is_ambiguous(), "{error}");
    nodes.finish().await;
}

/// Makes a failover call that starts at node 1. When node `n` fails, the hint points to node `hints[n - 1]`,
/// where 0 means no hint. Returns the node that replied (or the error), and the nodes that failed.
async fn follow(
    nodes: &Nodes,
    method: &'static Method<String, u64>,
    hints: [u32; 4],
) -> (Result<u32, NodeError>, Vec<u32>) {
    let mut failed = Vec::new();
    let hint = |error: &NodeError| {
        failed.push(error.node().get());
        NodeId::new(hints[error.node().get() as usize - 1])
    };

    let rpc = nodes.configuration.nodes()[0].rpc(method, "read".to_owned()).timeout(900 * MS);
    let result = rpc.failover_with(&nodes.configuration, hint).await;
    let replier = result.map(|(node, reply)| {
        assert_eq!(u64::from(node.get()), reply);
        node.get()
    });
    (replier, failed)
}

#[tokio::test(start_paused = true)]
async fn hints_choose_next_node_without_asking_any_node_twice() {
    for (hints, expected) in [
        ([4, 0, 0, 0], &[1][..]),
        ([3, 0, 4, 0], &[1, 3]),
        ([0, 4, 0, 0], &[1, 2]),
        ([3, 0, 1, 0], &[1, 3, 2]), // The hints form a cycle.
        ([1, 2, 3, 0], &[1, 2, 3]), // Each node points to itself.
        ([9, 4, 0, 0], &[1, 2]),    // The hint points to an unknown node.
    ] {
        let nodes = Nodes::measured(4).await;
        (1..=3).for_each(|id| nodes.set(id, Action::Fail(id as u32 * MS)));

        let (replier, failed) = follow(&nodes, &READ, hints).await;
        assert_eq!(replier.unwrap(), 4, "{hints:?}");
        assert_eq!(&failed[..], expected, "{hints:?}");
        assert_eq!(nodes.requests(), expected.len() + 1, "{hints:?}");
        nodes.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn circular_hints_end_in_unambiguous_error() {
    let nodes = Nodes::measured(4).await;
    (1..=4).for_each(|id| nodes.set(id, Action::Fail(MS)));

    let (result, failed) = follow(&nodes, &READ, [4, 1, 2, 3]).await;

    assert_eq!(failed, [1, 4, 3, 2]);
    let error = result.unwrap_err();
    assert_eq!(error.node(), 2);
    assert!(!error.is_ambiguous());
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn error_with_hint_does_not_end_failover() {
    let nodes = Nodes::measured(4).await;
    nodes.set(1, Action::FailWith(Code::NotFound));

    assert_eq!(follow(&nodes, &READ, [3, 0, 0, 0]).await.0.unwrap(), 3);
    assert_eq!(follow(&nodes, &READ, [9, 0, 0, 0]).await.0.unwrap(), 2);
    assert_eq!(follow(&nodes, &READ, [0; 4]).await.0.unwrap_err().node(), 1);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn hints_preserve_ambiguity_and_resend_rules() {
    let nodes = Nodes::measured(4).await;
    nodes.set(1, Action::FailWith(Code::Internal));

    let error = follow(&nodes, &READ, [4, 0, 0, 0]).await.0.unwrap_err();
    assert_eq!(error.node(), 1, "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(nodes.requests(), 1, "a non-idempotent request that may have run must not be resent");

    (2..=4).for_each(|id| nodes.set(id, Action::Fail(MS)));
    let (result, failed) = follow(&nodes, &SAFE, [4, 0, 2, 3]).await;
    assert_eq!(failed, [1, 4, 3, 2]);
    let error = result.unwrap_err();
    assert_eq!(error.node(), 2);
    assert!(error.is_ambiguous());
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn failover_moves_past_slow_hinted_node_but_accepts_its_reply() {
    let nodes = Nodes::measured(4).await;
    (1..=3).for_each(|id| nodes.set(id, Action::Fail(MS)));
    nodes.set(4, Action::Reply(500 * MS));

    let (replier, failed) = follow(&nodes, &SAFE, [4; 4]).await;
    assert_eq!(replier.unwrap(), 4);
    assert_eq!(failed, [1, 2, 3]);
    assert_eq!(nodes.requests(), 4);

    nodes.set(4, Action::Hang);
    let (result, failed) = follow(&nodes, &READ, [4; 4]).await;
    let error = result.unwrap_err();
    assert_eq!(error.node(), 4);
    assert!(error.is_ambiguous());
    assert!(!failed.contains(&2), "{failed:?}");
    assert!(!failed.contains(&3), "{failed:?}");

    sleep(MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn rejects_failover_to_unrelated_configuration() {
    let mut nodes = Nodes::measured(2).await;
    let others = nodes.cluster.configuration();

    let error = nodes.configuration.nodes()[0].rpc(&SAFE, String::new()).failover(&others).await.unwrap_err();
    assert_eq!(code(&error), Some(Code::InvalidArgument), "{error}");
    assert_eq!(nodes.requests(), 0);

    drop(others);
    nodes.finish().await;
}
