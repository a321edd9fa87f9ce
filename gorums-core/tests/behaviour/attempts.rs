//! Tests the retry behavior that reliable broadcast relies on. Also tests calls to nodes that do not
//! implement the requested method.

use std::sync::atomic::Ordering::SeqCst;

use gorums_core::testing::{Cluster, Traffic};
use gorums_core::{
    CallOptions, Configuration, NodeError, NodeErrorKind, QuorumErrorKind, Retry, Server, Status,
};
use tokio::time::{Instant, sleep};

use crate::common::*;

fn request_count(node: &Test) -> usize {
    node.seen.texts.lock().unwrap().len()
}

/// Over the slow link, the cancelled handler's reply arrives during the next attempt.
#[tokio::test(start_paused = true)]
async fn hung_attempt_is_cancelled_and_retried_only_if_idempotent() {
    for (method, attempts) in [(&SAFE, 3), (&ECHO, 1)] {
        let (mut cluster, remote) = faulty(Transport::Memory, 1).await;
        cluster.faults(1).set_link(SECOND / 10, 1 << 30);
        let local = Test::new(1);
        let in_process = Configuration::builder().local_node(1, local.clone()).connect_lazy().unwrap();

        for (nodes, service) in [(cluster.configuration(), &remote[0]), (in_process, &local)] {
            let start = Instant::now();
            let call = nodes.nodes()[0].rpc(method, text("hang"));
            let error = call.retry(Retry::up_to(3).attempt_timeout(SECOND)).await.unwrap_err();
            assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
            assert!(error.is_ambiguous(), "{error}");
            assert_eq!(start.elapsed().as_secs(), attempts);

            sleep(SECOND).await;
            assert_eq!(request_count(service) as u64, attempts);
            assert_eq!(service.seen.cancelled.load(SeqCst), attempts);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn attempts_queued_behind_busy_handler_are_withdrawn() {
    let (mut cluster, services) = faulty(Transport::Memory, 1).await;
    let node = cluster.configuration().nodes()[0].clone();
    let _busy = node.rpc(&ECHO, text("sleep:4500")).send();
    let _between = node.rpc(&ECHO, text("x")).send();

    node.rpc(&SAFE, text("x")).retry(Retry::until_deadline().attempt_timeout(SECOND)).await.unwrap();
    assert_eq!(request_count(&services[0]), 3);
}

#[tokio::test(start_paused = true)]
async fn broadcast_without_timeout_is_delivered_once_after_long_outage() {
    let (mut cluster, services) = faulty(Transport::Memory, 3).await;
    cluster.faults(3).set_both(Traffic::Hold);
    let retry = Retry::until_deadline().attempt_timeout(SECOND);
    let nodes = cluster.configuration().with_options(CallOptions::new().no_timeout().retry(retry));

    let (_, rest) = nodes.quorum_call(&ECHO, text("x")).majority().with_stragglers().await.unwrap();
    let rest = spawn(rest.into_map());
    let message =
        spawn(nodes.multicast(&NOTE, text("x")).wait_for_ready(true).no_timeout().all().into_future());
    sleep(3_600 * SECOND).await;
    assert!(!rest.is_finished());
    assert!(nodes.nodes()[2].stats().queue.queued <= 2);

    cluster.faults(3).set_both(Traffic::Forward);
    message.await.unwrap().unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(services.iter().map(request_count).collect::<Vec<_>>(), [2; 3]);
    assert_eq!(*services[2].seen.last_remaining.lock().unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn rejected_reply_is_retried_only_when_safe() {
    let transient = Status::unavailable("not yet");
    let permanent = Status::data_loss("forged");

    for (method, request, rejection, attempts) in [
        (&SAFE, "x", &transient, 3),
        (&SAFE, "x", &permanent, 1),
        (&ECHO, "x", &transient, 1),
        (&ECHO, "fail", &transient, 3),
        (&ECHO, "panic", &transient, 1),
    ] {
        let (mut cluster, services) = faulty(Transport::Memory, 1).await;
        let mut seen = 0;
        let rejection = rejection.clone();
        let call = cluster.configuration().quorum_call(method, text(request)).map_reply(move |_, node| {
            seen += 1;
            if seen < 3 { Err(NodeError::from_status(node, rejection.clone())) } else { Ok(text("good")) }
        });

        let result = call.retry(Retry::up_to(3)).all().await;
        assert_eq!(result.is_ok(), attempts == 3, "{request}");
        assert_eq!(request_count(&services[0]), attempts, "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn unimplemented_method_triggers_failover_and_counts_one_way_messages_as_missed() {
    let server = |id| if id == 1 { Server::builder() } else { Server::builder().add_service(Test::new(2)) };
    let mut cluster = Cluster::in_memory(2, server).await;
    let nodes = cluster.configuration();

    assert_eq!(nodes.nodes()[0].rpc(&ECHO, text("x")).failover(&nodes).await.unwrap().number, 2);

    nodes.multicast(&NOTE, text("x")).all().await.unwrap();
    nodes.multicast(&NOTE, text("x")).send().unwrap();
    nodes.nodes()[0].unicast(&NOTE, text("x")).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(nodes.iter().map(|node| node.stats().missed).collect::<Vec<_>>(), [3, 0]);
}

#[tokio::test(start_paused = true)]
async fn oversized_request_is_rejected_at_caller() {
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let error = cluster.configuration().nodes()[0].rpc(&ECHO, text(&"x".repeat(5 << 20))).await.unwrap_err();
    assert!(error.kind().to_string().starts_with("rejected locally: a request of"), "{error}");
    assert_eq!(error.status().unwrap().code(), tonic::Code::OutOfRange);
    assert!(!error.is_ambiguous());
}

#[tokio::test(start_paused = true)]
async fn error_distinguishes_attempt_timeout_from_deadline() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let nodes = cluster.configuration();
    let retry = Retry::until_deadline().attempt_timeout(SECOND);
    let call = |request| nodes.quorum_call(&ECHO, text(request)).retry(retry);
    let each = nodes
        .each(|_| std::future::pending::<Result<(), Status>>())
        .retry(Retry::up_to(1).attempt_timeout(SECOND));

    let error = call("hang").all().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    assert!(error.nodes().iter().all(|error| matches!(error.kind(), NodeErrorKind::DeadlineExceeded)));

    // Node 3 is on a later attempt, which still has time left when the other nodes' attempts time out.
    cluster.kill(3).await;
    sleep(SECOND).await;
    let restart = async {
        sleep(SECOND / 10).await;
        cluster.start(3).await;
    };
    let with_bystander = tokio::join!(call("hang").majority(), restart).0.unwrap_err();

    for text in [
        error.to_string(),
        with_bystander.to_string(),
        nodes.nodes()[0].rpc(&ECHO, text("hang")).retry(retry).await.unwrap_err().to_string(),
        each.majority().await.unwrap_err().to_string(),
    ] {
        assert!(text.contains("`attempt_timeout`"), "{text}");
        assert!(!text.contains("deadline"), "{text}");
    }

    let text = call("hang").timeout(SECOND / 2).first().await.unwrap_err().to_string();
    assert!(text.contains("deadline passed"), "{text}");
    assert!(!text.contains("attempt"), "{text}");
}
