//! Calls retry nodes that fail transiently, provided that it is safe to do so.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gorums_core::quorum::majority;
use gorums_core::{
    Backoff, Code, Configuration, NodeError, NodeErrorKind, QuorumCall, QuorumErrorKind, ReplySet, Retry,
    Status,
};

use super::*;
use crate::common::{OnConfiguration, OnNode, spawn, text};

type Terminal = fn(QuorumCall<Text, Text>) -> BoxFuture<'static, bool>;

/// Every way to wait for two of three replies.
const TERMINALS: [(&str, Terminal); 6] = [
    ("majority", |call| async { call.majority().await.is_ok() }.boxed()),
    ("sent, majority", |call| async { call.send().majority().await.is_ok() }.boxed()),
    ("rule", |call| async { call.decide(majority()).await.is_ok() }.boxed()),
    ("function", |call| {
        let two = |replies: &mut ReplySet<Text>| (replies.success_count() == 2).then_some(());
        async move { call.quorum(two).await.is_ok() }.boxed()
    }),
    ("correctable", |call| async { call.correctable(2).done().await.is_ok() }.boxed()),
    ("read", |call| async { call.send().first_n(2).await.len() == 2 }.boxed()),
];

#[tokio::test(start_paused = true)]
async fn transient_failure_is_retried_with_every_terminal() {
    for (name, terminal) in TERMINALS {
        let (mut cluster, nodes) = flaky(3).await;
        let configuration = cluster.configuration();
        for node in &nodes[1..] {
            node.fail(2, Status::unavailable("starting"));
        }

        let call = || configuration.quorum_call(&ECHO, text("x"));
        assert!(!terminal(call()).await, "{name}: two of the three nodes should fail");
        assert!(terminal(call().retry(Retry::up_to(2))).await, "{name}: the third request should succeed");

        assert_eq!(nodes[0].request_count(), 2, "{name}: a node that replied should not be retried");
        let times = request_counts(&nodes[1..]);
        assert!(times.contains(&3), "{name}: {times:?}");
        assert!(times.iter().all(|&times| times <= 3), "{name}: {times:?}");
        assert_eq!(configuration.pending(), 0, "{name}");

        drop(configuration);
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rpc_is_retried_until_its_attempts_are_exhausted() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();

    nodes[0].fail(3, Status::unavailable("starting"));
    let error = node.rpc(&ECHO, text("x")).retry(Retry::up_to(3)).await.unwrap_err();
    assert_eq!(error.status().unwrap().message(), "starting");
    assert_eq!(nodes[0].request_count(), 3);

    nodes[0].fail(2, Status::unavailable("starting"));
    assert!(node.rpc(&ECHO, text("x")).retry(Retry::up_to(3)).await.is_ok());
    assert_eq!(nodes[0].request_count(), 6);

    // A limit of one attempt means no retries.
    nodes[0].fail(1, Status::unavailable("starting"));
    assert!(node.rpc(&ECHO, text("x")).retry(Retry::up_to(1)).await.is_err());

    drop(configuration);
    cluster.finish().await;
}

/// G5: a request that may have taken effect is retried only if its method is idempotent.
#[tokio::test(start_paused = true)]
async fn ambiguous_failure_is_retried_only_for_idempotent_methods() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap().clone();

    let call = spawn(node.rpc(&ECHO, text("hang")).retry(Retry::up_to(5)).send());
    while nodes[0].request_count() == 0 {
        tokio::task::yield_now().await;
    }

    cluster.faults(1).reset();
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
    assert!(error.is_transient());
    assert!(error.is_ambiguous());
    assert_eq!(nodes[0].request_count(), 1);

    // An ambiguous status from the handler is likewise retried only for an idempotent method.
    for (method, times) in [(&ECHO, 1), (&SAFE, 2)] {
        let before = nodes[0].request_count();
        nodes[0].fail(1, Status::deadline_exceeded("the node behind me is slow"));
        let result = node.rpc(method, text("x")).retry(Retry::up_to(2)).await;
        assert_eq!(result.is_ok(), times == 2, "{method:?}");
        assert_eq!(nodes[0].request_count() - before, times, "{method:?}");
    }

    drop((configuration, node));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn permanent_failure_is_not_retried() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    for node in &nodes {
        node.fail(1, Status::invalid_argument("never"));
    }

    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(5));
    let error = call.majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
    assert_eq!(request_counts(&nodes), [1, 1, 1]);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn retry_resends_the_per_node_request_and_metadata() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    for node in &nodes {
        node.fail(1, Status::unavailable("starting"));
    }

    let call = configuration
        .quorum_call(&ECHO, text("share"))
        .retry(Retry::up_to(2))
        .map_request(|request, node| match node.id().get() {
            1 => Some(request.clone()),
            2 => Some(text("another share")),
            _ => None,
        })
        .map_metadata(|metadata, node| {
            if node.id() == 2 {
                metadata.insert("tenant", "two".parse().unwrap());
            }
        });

    assert!(call.threshold(2).await.is_ok());
    assert_eq!(*nodes[0].requests.lock().unwrap(), ["share", "share"]);
    assert_eq!(*nodes[1].requests.lock().unwrap(), ["another share of two", "another share of two"]);
    assert_eq!(nodes[2].request_count(), 0);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn local_node_is_retried() {
    let own = Flaky { id: 1, ..Flaky::default() };
    own.fail(2, Status::unavailable("starting"));
    let configuration = Configuration::builder().local_node(1, own.clone()).connect_lazy().unwrap();

    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(3));
    assert_eq!(call.all().await.unwrap().number, 1);
    assert_eq!(own.request_count(), 3);
    configuration.close().await;
}

#[tokio::test(start_paused = true)]
async fn retry_delays_follow_the_backoff() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    let backoff = Backoff { initial: 100 * MS, max: 200 * MS };
    nodes[0].fail(9, Status::unavailable("starting"));

    let mut longest = Duration::ZERO;
    for _ in 0..20 {
        nodes[0].fail(9, Status::unavailable("starting"));
        let start = tokio::time::Instant::now();
        let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(4).backoff(backoff));
        assert!(call.all().await.is_err());
        longest = longest.max(start.elapsed());
    }

    // The three delays are drawn uniformly, up to 100, 200 and 200 ms. Timers round up to the next
    // millisecond.
    assert!(longest <= 505 * MS && longest > 250 * MS, "{longest:?}");
    drop(configuration);
    cluster.finish().await;
}

/// G5: if an earlier attempt may have taken effect, the error is ambiguous regardless of how the last attempt
/// failed.
#[tokio::test(start_paused = true)]
async fn error_stays_ambiguous_across_retries() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap().clone();
    node.rpc(&SAFE, text("warm up")).await.unwrap();

    let call = spawn(node.rpc(&SAFE, text("hang")).retry(Retry::up_to(3)).send());
    while nodes[0].request_count() == 1 {
        tokio::task::yield_now().await;
    }

    cluster.kill(1).await;
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert!(error.to_string().contains("an earlier attempt may have"), "{error}");

    drop((configuration, node));
    cluster.finish().await;
}

/// G5: after a reconnect, only the unanswered attempt is resent.
#[tokio::test(start_paused = true)]
async fn answered_attempts_are_not_resent_after_a_reconnect() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap().clone();

    nodes[0].fail(3, Status::resource_exhausted("busy"));
    let slow = Backoff { initial: 10 * MS, max: 10 * MS };
    let call = spawn(node.rpc(&SAFE, text("then hang")).retry(Retry::up_to(5).backoff(slow)).send());
    while nodes[0].request_count() < 4 {
        tokio::time::sleep(MS).await;
    }

    // Break the connection while the fourth attempt is in flight.
    cluster.faults(1).reset();
    while nodes[0].request_count() < 5 {
        tokio::time::sleep(MS).await;
    }
    tokio::time::sleep(MS).await;
    nodes[0].gate.notify_waiters();
    assert!(call.await.unwrap().is_ok());

    tokio::time::sleep(SECOND).await;
    assert_eq!(nodes[0].request_count(), 5, "expected three failures, one lost attempt and one resend");

    drop((configuration, node));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn caller_can_choose_which_errors_to_retry() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let busy =
        |error: &NodeError| error.status().is_some_and(|status| status.code() == Code::ResourceExhausted);

    for (status, times) in [(Status::resource_exhausted("busy"), 2), (Status::unavailable("starting"), 1)] {
        let before = nodes[0].request_count();
        nodes[0].fail(1, status);
        let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(2).only(busy));
        assert_eq!(call.all().await.is_ok(), times == 2);
        assert_eq!(nodes[0].request_count() - before, times);
    }

    drop(configuration);
    cluster.finish().await;
}
