//! No matter how a call with retries ends, it ends on time and stops retrying.

use std::future::IntoFuture;

use gorums_core::{Backoff, Configuration, NodeErrorKind, QuorumError, QuorumErrorKind, Retry, Status};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::*;
use crate::common::{OnConfiguration, OnNode, spawn, text};

const SLOW: Backoff = Backoff { initial: Duration::from_secs(60), max: Duration::from_secs(60) };

/// G3: the call ends at its deadline, and reports the last error from each node.
#[tokio::test(start_paused = true)]
async fn deadline_ends_retries_with_the_last_error_from_each_node() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    for node in &nodes[1..] {
        node.fail(u32::MAX, Status::unavailable("no leader"));
    }

    let start = Instant::now();
    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(100).backoff(SLOW));
    let error = call.timeout(SECOND).majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    assert_eq!(error.replies(), 1);
    let last: Vec<_> = error.nodes().iter().map(|error| error.status().unwrap().message()).collect();
    assert_eq!(last, ["no leader", "no leader"]);
    assert_eq!(start.elapsed().as_secs(), 1);

    let start = Instant::now();
    let node = configuration.node(2).unwrap();
    let error =
        node.rpc(&ECHO, text("x")).retry(Retry::up_to(100).backoff(SLOW)).timeout(SECOND).await.unwrap_err();
    assert_eq!(error.status().unwrap().message(), "no leader");
    assert_eq!(start.elapsed().as_secs(), 1);
    assert_eq!(configuration.pending(), 0);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn dropped_call_stops_retrying() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    for node in &nodes {
        node.fail(u32::MAX, Status::unavailable("no leader"));
    }

    let quick = Backoff { initial: 10 * MS, max: 10 * MS };
    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(u32::MAX).backoff(quick)).all();
    assert!(tokio::time::timeout(SECOND, call).await.is_err());

    let times = request_counts(&nodes);
    assert!(times.iter().all(|&times| times > 20), "{times:?}");
    sleep(SECOND).await;
    assert_eq!(request_counts(&nodes), times);
    assert_eq!(configuration.pending(), 0);

    drop(configuration);
    cluster.finish().await;
}

/// Once the other nodes form a quorum, the call is decided and its retries are cancelled.
#[tokio::test(start_paused = true)]
async fn decided_call_stops_retrying() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    nodes[2].fail(u32::MAX, Status::unavailable("no leader"));

    let quick = Backoff { initial: 10 * MS, max: 10 * MS };
    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(u32::MAX).backoff(quick));
    assert!(call.majority().await.is_ok());

    sleep(SECOND).await;
    assert!(nodes[2].request_count() <= 1);
    assert_eq!(configuration.pending(), 0);

    drop(configuration);
    cluster.finish().await;
}

/// Retries keep trying a node that is down, and reach it once it has restarted.
#[tokio::test(start_paused = true)]
async fn node_that_recovers_before_the_deadline_completes_the_quorum() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();

    cluster.stop(2).await;
    cluster.stop(3).await;
    // Wait until the client has noticed that the nodes are down.
    sleep(SECOND).await;

    let plain = configuration.quorum_call(&ECHO, text("x")).majority().await.unwrap_err();
    let down = plain.nodes().iter().filter(|error| matches!(error.kind(), NodeErrorKind::Unavailable));
    assert_eq!(down.count(), 2, "{plain}");

    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::up_to(1000)).timeout(60 * SECOND);
    let call = spawn(async move { call.majority().await });
    sleep(SECOND).await;
    cluster.start(3).await;
    assert!(call.await.unwrap().is_ok());
    assert_eq!(nodes[2].request_count(), 1);

    drop(configuration);
    cluster.finish().await;
}

/// G3: a zero backoff must not cause a busy loop that misses the deadline.
#[tokio::test(start_paused = true)]
async fn retry_with_zero_backoff_ends_at_the_deadline() {
    let (mut cluster, _) = flaky(2).await;
    let configuration = cluster.configuration();
    cluster.stop(1).await;
    cluster.stop(2).await;
    assert!(configuration.wait_connected().await.is_err());
    sleep(SECOND).await;

    let no_backoff = Backoff { initial: Duration::ZERO, max: Duration::ZERO };
    let start = Instant::now();
    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::until_deadline().backoff(no_backoff));
    let error = call.timeout(SECOND).all().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    assert_eq!(start.elapsed().as_secs(), 1);

    drop(configuration);
    cluster.finish().await;
}

/// Closes the configuration, and checks that the call ends immediately.
async fn assert_close_ends_call(call: JoinHandle<Result<Text, QuorumError>>, configuration: Configuration) {
    let start = Instant::now();
    configuration.close().await;
    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error.nodes()[0].kind(), NodeErrorKind::Closed), "{error}");
    assert!(start.elapsed() < SECOND, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn close_interrupts_the_retry_backoff() {
    let (mut cluster, nodes) = flaky(2).await;
    let configuration = cluster.configuration();
    for node in &nodes {
        node.fail(u32::MAX, Status::unavailable("no leader"));
    }

    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::until_deadline().backoff(SLOW));
    let call = spawn(call.timeout(3600 * SECOND).all().into_future());
    while request_counts(&nodes) != [1, 1] {
        tokio::task::yield_now().await;
    }
    sleep(MS).await;

    assert_close_ends_call(call, configuration).await;
    cluster.finish().await;
}

/// Each attempt on a node that is down fails immediately. `close` therefore finds no pending request to
/// abort, and must interrupt the backoff instead.
#[tokio::test(start_paused = true)]
async fn close_interrupts_the_retry_backoff_for_a_node_that_is_down() {
    let (mut cluster, _) = flaky(2).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    cluster.stop(2).await;
    sleep(SECOND).await;

    let call = configuration.quorum_call(&ECHO, text("x")).retry(Retry::until_deadline().backoff(SLOW));
    let call = spawn(call.timeout(3600 * SECOND).all().into_future());
    // The node is redialled during this pause. The dialling task notices the close only after the call has
    // noticed it.
    sleep(5 * SECOND).await;
    assert_close_ends_call(call, configuration).await;
    cluster.finish().await;
}
