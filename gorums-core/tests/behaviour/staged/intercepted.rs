//! Tests staged calls with client interceptors.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use gorums_core::{NodeError, NodeErrorKind, QuorumErrorKind, Status};
use tokio::time::{Instant, sleep};

use crate::staged::cluster::{Action, MS, Nodes, later};

#[tokio::test(start_paused = true)]
async fn request_is_mapped_once_per_node_in_every_stage() {
    let nodes = Nodes::measured(5).await;
    nodes.set(1, Action::Hang);
    nodes.set(3, Action::Hang);
    let start = Instant::now();

    let mapped = Arc::new(AtomicUsize::new(0));
    let count = mapped.clone();
    let call = nodes.call().map_request(move |request, node| {
        count.fetch_add(1, SeqCst);
        // Node 2 gets the original request.
        Some(if node.id() == 2 { request.clone() } else { format!("{request} {}", node.id()) })
    });
    let call = call.map_metadata(|metadata, node| {
        if node.id() == 5 {
            metadata.insert("x-trace", "five".parse().unwrap());
        }
    });

    call.staged(later()).majority().await.unwrap();

    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(20), Some(20)]);
    for (peer, expected) in nodes.peers.iter().zip(["read 1", "read", "read 3", "read 4", "read 5"]) {
        let asked = peer.asked.lock().unwrap().pop().unwrap();
        assert_eq!(asked.request, expected);
        assert_eq!(asked.trace.is_some(), expected == "read 5");
        let left = if asked.at == start { 1_000 } else { 980 };
        assert_eq!(asked.remaining, left * MS);
    }
    assert_eq!(mapped.load(SeqCst), 5);

    sleep(1_000 * MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn skipped_nodes_are_replaced_by_next_nodes() {
    let nodes = Nodes::measured(5).await;
    let start = Instant::now();
    let skip = |ids: &'static [u32]| {
        nodes.call().map_request(|request, node| (!ids.contains(&node.id().get())).then(|| request.clone()))
    };

    skip(&[1, 4]).staged(later()).majority().await.unwrap();
    assert_eq!(nodes.asked_after(start), [None, Some(0), Some(0), None, Some(0)]);

    nodes.clear_requests();
    let start = Instant::now();
    skip(&[1]).staged(later()).threshold(2).await.unwrap();
    assert_eq!(
        nodes.asked_after(start),
        [None, Some(0), Some(0), None, None],
        "no extra node should be asked"
    );

    nodes.clear_requests();
    nodes.set(2, Action::Fail(MS));
    let start = Instant::now();
    skip(&[1]).staged(later()).threshold(2).await.unwrap();
    assert_eq!(
        nodes.asked_after(start),
        [None, Some(0), Some(0), Some(1), None],
        "the failed node should be replaced"
    );

    let error = skip(&[1, 2, 3]).staged(later()).majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{error}");
    assert_eq!(error.nodes().len(), 5, "{error}");

    let error = skip(&[1, 2, 3, 4, 5]).staged(later()).first().await.unwrap_err();
    assert!(error.nodes().iter().all(|node| matches!(node.kind(), NodeErrorKind::Skipped)), "{error}");

    sleep(10 * MS).await;
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn stages_count_replies_after_interceptors_run() {
    let nodes = Nodes::measured(5).await;

    let start = Instant::now();
    let call = nodes.call().staged(later()).map_reply(|reply, node| match reply {
        Ok(1) => Err(NodeError::from_status(node, Status::data_loss("not true"))),
        reply => reply,
    });
    assert_eq!(call.majority().await.unwrap(), 2);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), Some(1), None]);

    nodes.clear_requests();
    nodes.set(1, Action::Fail(MS));
    let start = Instant::now();
    let call = nodes.call().map_reply(|reply, _| Ok(reply.unwrap_or(7))).staged(later());
    assert_eq!(call.majority().await.unwrap(), 7);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(0), None, None]);
    sleep(10 * MS).await;

    nodes.clear_requests();
    nodes.set(1, Action::Reply(MS));
    let start = Instant::now();
    let call = nodes.call().filter_replies(|reply, _| !matches!(reply, Ok(1))).staged(later().size(2));
    let sum_of_two = |replies: &mut gorums_core::ReplySet<u64>| {
        (replies.success_count() == 2).then(|| replies.successes().map(|(_, id)| *id).sum::<u64>())
    };
    assert_eq!(call.quorum(sum_of_two).await.unwrap(), 5);
    assert_eq!(nodes.asked_after(start), [Some(0), Some(0), Some(1), None, None]);
    nodes.finish().await;
}
