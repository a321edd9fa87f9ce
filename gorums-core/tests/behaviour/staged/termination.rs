//! Tests how staged calls end, and checks that they leave no requests behind.

use std::pin::pin;

use futures_util::FutureExt;
use gorums_core::testing::Traffic;
use gorums_core::{NodeErrorKind, QuorumErrorKind, Stage};
use tokio::time::{Instant, advance, sleep, timeout};

use crate::staged::cluster::{Action, MS, Nodes, later};

#[tokio::test(start_paused = true)]
async fn deadline_error_lists_every_pending_node() {
    let nodes = Nodes::measured(5).await;
    (2..=5).for_each(|id| nodes.set(id, Action::Hang));

    let start = Instant::now();
    let error = nodes.call().timeout(100 * MS).staged(later()).majority().await.unwrap_err();

    assert_eq!(start.elapsed(), 100 * MS, "{error}");
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");
    assert_eq!(error.needed(), 3, "{error}");
    assert_eq!(error.replies(), 1, "{error}");
    assert_eq!(error.size(), 5, "{error}");
    assert_eq!(error.nodes().len(), 4, "{error}");
    assert!(
        error.nodes().iter().all(|node| matches!(node.kind(), NodeErrorKind::DeadlineExceeded)),
        "{error}"
    );

    sleep(MS).await;
    assert_eq!(nodes.cancellations(), [0, 1, 1, 1, 1], "the deadline should also cancel the later stage");
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn call_fails_as_soon_as_quorum_is_impossible() {
    let nodes = Nodes::measured(5).await;
    for id in [1, 3, 4] {
        nodes.set(id, Action::Fail(MS));
    }

    let start = Instant::now();
    let error = nodes.call().staged(later()).majority().await.unwrap_err();

    // Nodes 1 and 3 fail at 1 ms, and node 4, which replaces one of them, fails at 2 ms.
    assert_eq!(start.elapsed(), 2 * MS, "{error}");
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{error}");
    assert_eq!(error.nodes().len() + error.replies(), 5, "{error}");
    nodes.assert_idle();

    let error = nodes.call().staged(later()).threshold(6).await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{error}");
    assert_eq!(error.nodes().len(), 5, "{error}");

    let empty = nodes.configuration.take(0);
    let call = gorums_core::QuorumTarget::quorum_call(&empty, &crate::staged::cluster::READ, String::new());
    let error = call.staged(Stage::balanced()).majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{error}");
    assert_eq!(error.size(), 0, "{error}");

    sleep(10 * MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn error_identifies_nodes_that_were_never_asked() {
    let nodes = Nodes::measured(5).await;
    nodes.set(1, Action::Hang);

    let mut call = pin!(nodes.call().timeout(100 * MS).staged(later()).majority());
    assert!(call.as_mut().now_or_never().is_none());
    // Simulate a task that is not scheduled again until after the deadline.
    advance(200 * MS).await;
    let error = call.now_or_never().unwrap().unwrap_err();

    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");
    let never_asked: Vec<_> = error.nodes().iter().filter(|node| node.node().get() > 3).collect();
    assert_eq!(never_asked.len(), 2, "{error}");
    for node in never_asked {
        assert!(matches!(node.kind(), NodeErrorKind::Cancelled), "{node}");
        assert!(!node.is_ambiguous(), "{node}");
        assert!(node.to_string().ends_with(": not sent, because the call had already ended"), "{node}");
    }

    let kept: Vec<_> = nodes.configuration.without_errors(&error).node_ids().map(u32::from).collect();
    for id in [4, 5] {
        assert!(kept.contains(&id), "a node that was never asked should not count as failed: {kept:?}");
        assert!(nodes.configuration.node(id).unwrap().last_error().is_none());
    }

    sleep(10 * MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn dropping_call_in_any_stage_cancels_its_requests() {
    let nodes = Nodes::measured(5).await;
    (1..=5).for_each(|id| nodes.set(id, Action::Hang));

    drop(nodes.call().staged(later()).majority());
    assert_eq!(nodes.requests(), 0, "nothing should be sent before the call is polled");

    for (dropped_after, cancellations) in [(5, [1, 1, 1, 0, 0]), (25, [2, 2, 2, 1, 1])] {
        let call = nodes.call().staged(later()).majority();
        assert!(timeout(dropped_after * MS, call).await.is_err());
        nodes.assert_idle();
        sleep(MS).await;
        assert_eq!(
            nodes.cancellations(),
            cancellations,
            "only nodes that received the request should be cancelled"
        );
        assert_eq!(nodes.requests() as u64, cancellations.iter().sum::<u64>());
    }
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn unsent_requests_are_withdrawn_from_every_stage() {
    let nodes = Nodes::measured(5).await;
    for id in [1, 4] {
        nodes.cluster.faults(id).reset();
        nodes.cluster.faults(id).set_both(Traffic::Hold);
    }
    sleep(200 * MS).await;

    // Node 1 cannot reconnect until its link forwards traffic again. It does not matter here whether the node
    // is already marked as down.
    let queued = |id: u32| nodes.configuration.node(id).unwrap().stats().queue;
    (2..=3).for_each(|id| nodes.set(id, Action::Hang));
    let before = [1, 4].map(|id| queued(id).failed);
    let mut call = Box::pin(nodes.call().wait_for_ready(true).staged(later()).all());
    assert!(timeout(MS, call.as_mut()).await.is_err());
    assert_eq!([1, 4].map(|id| queued(id).queued), [1, 1]);

    drop(call);
    assert_eq!([1, 4].map(|id| queued(id).queued), [0, 0]);
    assert_eq!([1, 4].map(|id| queued(id).failed), before.map(|failed| failed + 1));
    nodes.assert_idle();

    // A successful call also withdraws the requests that are still queued for slower nodes.
    (2..=3).for_each(|id| nodes.set(id, Action::Reply(MS)));
    let call = nodes.call().wait_for_ready(true).staged(later().size(5));
    assert!(call.threshold(3).await.is_ok());
    nodes.assert_idle();

    for id in [1, 4] {
        nodes.cluster.faults(id).set_both(Traffic::Forward);
    }
    nodes.configuration.wait_connected().await.unwrap();
    nodes.clear_requests();
    sleep(100 * MS).await;
    assert_eq!(nodes.requests(), 0, "withdrawn requests should never be sent");
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn aborting_configuration_ends_staged_call() {
    let nodes = Nodes::measured(5).await;
    (1..=5).for_each(|id| nodes.set(id, Action::Hang));

    let call = nodes.call().staged(Stage::balanced_after(400 * MS).in_order()).majority();
    let configuration = nodes.configuration.clone();
    let (result, ()) = tokio::join!(call, async {
        sleep(MS).await;
        configuration.abort().await;
    });

    let error = result.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{error}");
    assert_eq!(error.nodes().len(), 5, "{error}");
    assert!(
        error
            .nodes()
            .iter()
            .all(|node| matches!(node.kind(), NodeErrorKind::Closed | NodeErrorKind::Cancelled))
    );

    drop(configuration);
    nodes.finish().await;
}

/// Drops calls at every point in their lifetime, and checks for leaked requests after each one.
#[tokio::test(start_paused = true)]
async fn calls_dropped_at_any_point_leak_no_requests() {
    let nodes = Nodes::measured(5).await;

    for (step, action) in
        [Action::Reply(4 * MS), Action::Hang, Action::Fail(2 * MS)].into_iter().cycle().take(15).enumerate()
    {
        nodes.set(step % 5 + 1, action);
        for after in 0..30 {
            let call = nodes.call().staged(Stage::balanced_after(5 * MS).in_order()).majority();
            let _ = timeout(after * MS, call).await;
            nodes.assert_idle();
        }
    }

    sleep(1_000 * MS).await;
    nodes.finish().await;
}
