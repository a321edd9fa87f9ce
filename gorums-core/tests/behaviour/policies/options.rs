//! Call options that are set on a call, on a configuration, or on the builder.

use gorums_core::{CallOptions, MetadataMap, NodeErrorKind, QuorumErrorKind, Retry, Status};
use tokio::time::Instant;

use super::*;
use crate::common::{OnConfiguration, OnNode, spawn, text};

#[tokio::test(start_paused = true)]
async fn most_specific_option_takes_precedence() {
    let (mut cluster, nodes) = flaky(3).await;
    let base = CallOptions::new().timeout(3 * SECOND).retry(Retry::up_to(2));
    let configuration = cluster.configure(|builder| builder.call_options(base)).unwrap();
    let hurried = configuration.with_options(CallOptions::new().timeout(2 * SECOND));
    configuration.wait_connected().await.unwrap();

    let took = async |call: gorums_core::QuorumCall<Text, Text>| {
        let start = Instant::now();
        let error = call.majority().await.unwrap_err();
        assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
        start.elapsed().as_secs()
    };
    assert_eq!(took(configuration.quorum_call(&ECHO, text("hang"))).await, 3);
    assert_eq!(took(hurried.quorum_call(&ECHO, text("hang"))).await, 2);
    assert_eq!(took(hurried.take(2).quorum_call(&ECHO, text("hang"))).await, 2);
    assert_eq!(took(hurried.quorum_call(&ECHO, text("hang")).timeout(SECOND)).await, 1);
    let both = CallOptions::new().timeout(SECOND);
    assert_eq!(took(hurried.quorum_call(&ECHO, text("hang")).timeout(4 * SECOND).options(both)).await, 1);

    // RPCs use the builder's options, which also supply any option that a derived configuration does not set.
    for node in &nodes {
        node.fail(1, Status::unavailable("starting"));
    }
    assert!(configuration.node(1).unwrap().rpc(&ECHO, text("x")).await.is_ok());
    assert!(hurried.quorum_call(&ECHO, text("x")).all().await.is_ok());
    assert_eq!(hurried, configuration);

    drop((configuration, hurried));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn configuration_metadata_reaches_the_handlers() {
    let (mut cluster, nodes) = flaky(1).await;
    let mut tenant = MetadataMap::new();
    tenant.insert("tenant", "a".parse().unwrap());
    let configuration = cluster.configuration();
    let with_tenant = configuration.with_options(CallOptions::new().metadata(tenant.clone()));
    tenant.insert("tenant", "b".parse().unwrap());

    assert!(configuration.quorum_call(&ECHO, text("x")).all().await.is_ok());
    assert!(with_tenant.quorum_call(&ECHO, text("x")).all().await.is_ok());
    assert!(with_tenant.quorum_call(&ECHO, text("x")).metadata(tenant).all().await.is_ok());
    assert_eq!(*nodes[0].requests.lock().unwrap(), ["x", "x of a", "x of b"]);

    drop((configuration, with_tenant));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn configuration_can_wait_for_nodes_that_are_down() {
    let (mut cluster, _) = flaky(1).await;
    let patient = CallOptions::new().wait_for_ready(true).timeout(60 * SECOND);
    let configuration = cluster.configuration();

    cluster.stop(1).await;
    let error = configuration.wait_connected().await.unwrap_err();
    let known = || configuration.quorum_call(&ECHO, text("x")).all();
    while !matches!(known().await.unwrap_err().nodes()[0].kind(), NodeErrorKind::Unavailable) {}

    let call = configuration.with_options(patient).quorum_call(&ECHO, text("x"));
    let call = spawn(async move { call.all().await });
    tokio::time::sleep(SECOND).await;
    cluster.start(1).await;
    assert!(call.await.unwrap().is_ok(), "{error}");

    drop(configuration);
    cluster.finish().await;
}

/// A handler may return `DeadlineExceeded` for a deadline of its own. That does not mean that the call's
/// deadline has passed.
#[tokio::test(start_paused = true)]
async fn handler_deadline_error_is_not_reported_as_the_call_deadline() {
    let (mut cluster, nodes) = flaky(3).await;
    let configuration = cluster.configuration();
    nodes[0].fail(1, Status::deadline_exceeded("further down"));
    nodes[1].fail(1, Status::permission_denied("no"));

    let error = configuration.quorum_call(&ECHO, text("x")).timeout(60 * SECOND).all().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{error}");

    drop(configuration);
    cluster.finish().await;
}
