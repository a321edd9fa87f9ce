//! G5: if an earlier attempt may have taken effect, the error is ambiguous, regardless of how the call ends.

use gorums_core::{Backoff, Code, NodeError, NodeErrorKind, Retry, Status};
use tokio::time::sleep;

use super::*;
use crate::common::{OnConfiguration, OnNode, Transport, faulty, spawn, text};

/// Breaks the connection to node 1 once a request has reached its handler, and makes the node reject the
/// resent request.
async fn lose_then_reject(cluster: &Cluster, node: &Flaky, refusal: Status) {
    let before = node.request_count();
    while node.request_count() == before {
        sleep(MS).await;
    }
    node.fail(1, refusal);
    cluster.faults(1).reset();
}

/// Releases the handlers whose replies were lost, and then shuts down the cluster.
async fn finish(cluster: Cluster, nodes: &[Flaky]) {
    nodes[0].gate.notify_waiters();
    cluster.finish().await;
}

fn reports_earlier_attempt(error: &NodeError) -> bool {
    error.is_ambiguous() && error.to_string().contains("an earlier attempt may have taken effect")
}

#[tokio::test(start_paused = true)]
async fn rejection_of_a_resent_request_is_ambiguous() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap().clone();

    for code in [Code::NotFound, Code::FailedPrecondition, Code::Aborted, Code::Unavailable] {
        let refusal = || Status::new(code, "no");
        let call = node.rpc(&SAFE, text("then hang")).send();
        lose_then_reject(&cluster, &nodes[0], refusal()).await;
        let error = call.await.unwrap_err();
        assert_eq!(error.status().unwrap().code(), code);
        assert!(reports_earlier_attempt(&error), "{error}");

        // The ambiguity does not carry over to the next call.
        nodes[0].fail(1, refusal());
        let error = node.rpc(&SAFE, text("x")).await.unwrap_err();
        assert!(!error.is_ambiguous(), "{error}");
    }

    drop((configuration, node));
    finish(cluster, &nodes).await;
}

#[tokio::test(start_paused = true)]
async fn quorum_error_with_a_rejected_resend_is_ambiguous() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    for node in &nodes[1..] {
        node.fail(1, Status::not_found("no"));
    }

    let call = configuration.quorum_call(&SAFE, text("then hang")).send();
    lose_then_reject(&cluster, &nodes[0], Status::not_found("no")).await;
    let error = call.majority().await.unwrap_err();

    let ambiguous: Vec<_> = error.nodes().iter().map(NodeError::is_ambiguous).collect();
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(ambiguous, [true, false, false], "{error}");

    drop(configuration);
    finish(cluster, &nodes).await;
}

/// An interceptor that replaces the last attempt's error does not know about earlier attempts, so the call
/// itself must keep the new error ambiguous.
#[tokio::test(start_paused = true)]
async fn mapped_error_stays_ambiguous() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap().clone();

    let call = node
        .rpc(&SAFE, text("then hang"))
        .map_reply(|reply, node| reply.or(Err(NodeError::from_status(node, Status::not_found("x")))))
        .send();
    lose_then_reject(&cluster, &nodes[0], Status::aborted("no")).await;

    let error = call.await.unwrap_err();
    assert_eq!(error.status().unwrap().code(), Code::NotFound, "{error}");
    assert!(reports_earlier_attempt(&error), "{error}");

    drop((configuration, node));
    finish(cluster, &nodes).await;
}

/// The deadline expires while the next attempt is backing off or waiting for a connection.
#[tokio::test(start_paused = true)]
async fn deadline_between_attempts_preserves_ambiguity() {
    for stops in [false, true] {
        let (mut cluster, nodes) = flaky(1).await;
        let configuration = cluster.configuration();
        let node = configuration.node(1).unwrap().clone();

        // Even after jitter, the longer pause exceeds the deadline.
        let pause = if stops { 100 * MS } else { 24 * 3600 * SECOND };
        let retry = Retry::up_to(9).backoff(Backoff { initial: pause, max: pause });
        let call = node.rpc(&SAFE, text("then hang")).retry(retry).wait_for_ready(true).timeout(2 * SECOND);
        let call = spawn(call.send());

        lose_then_reject(&cluster, &nodes[0], Status::resource_exhausted("busy")).await;
        while nodes[0].request_count() < 2 {
            sleep(MS).await;
        }
        if stops {
            cluster.kill(1).await;
        }

        let error = call.await.unwrap().unwrap_err();
        assert_eq!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), stops, "{error}");
        assert!(reports_earlier_attempt(&error), "{error}");
        drop((configuration, node));
        finish(cluster, &nodes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sent_request_stays_ambiguous_when_the_node_dies() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 1).await;
    let often = Backoff { initial: 5 * MS, max: 5 * MS };
    let configuration = cluster.configure(|builder| builder.backoff(often)).unwrap();
    let node = &configuration.nodes()[0];

    let fails = node.rpc(&SAFE, text("sleep:100000")).send();
    let waits = node.rpc(&SAFE, text("x")).wait_for_ready(true).timeout(1000 * MS).send();
    sleep(100 * MS).await;
    assert_eq!(nodes[0].seen.texts.lock().unwrap().len(), 1);

    cluster.kill(1).await;
    let fails = fails.await.unwrap_err();
    let waits = waits.await.unwrap_err();
    assert!(fails.is_ambiguous(), "the request was sent, but the error is not ambiguous: {fails:?}");
    assert!(waits.is_ambiguous(), "the request was sent, but the error is not ambiguous: {waits:?}");
}
