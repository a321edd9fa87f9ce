//! Call options that are set on a call, on a configuration, or on the builder.

use gorums_core::{
    CallOptions, Configuration, MetadataMap, NodeErrorKind, QuorumErrorKind, Retry, Stage, Status,
};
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

fn tenant(name: &str) -> CallOptions {
    let mut metadata = MetadataMap::new();
    metadata.insert("tenant", name.parse().unwrap());
    CallOptions::new().metadata(metadata)
}

#[tokio::test(start_paused = true)]
async fn nodes_and_failovers_use_the_options_of_their_configuration() {
    let (mut cluster, nodes) = flaky(1).await;
    let system = cluster.configure(|builder| builder.call_options(tenant("system"))).unwrap();
    let alice = system.with_options(tenant("alice"));
    let bob = alice.with_options(tenant("bob"));
    let patient = system.with_options(CallOptions::new().timeout(30 * SECOND));
    let rpc = |nodes: &Configuration| nodes.nodes()[0].rpc(&ECHO, text("x"));

    for (call, expected) in [
        (rpc(&system), "system"),
        (rpc(&alice), "alice"),
        (rpc(&alice).options(tenant("carol")), "carol"),
        (alice.nodes()[0].with_order_key(1).rpc(&ECHO, text("x")), "alice"),
        (rpc(&bob.take(1)), "bob"),
        (rpc(&system.without([1]).union(&alice).unwrap()), "system"),
        (rpc(&alice.without([1]).extend([(1, system.nodes()[0].address())]).unwrap()), "alice"),
        (rpc(&alice).failover(&system), "alice"),
        (rpc(&system).failover(&alice), "alice"),
        (rpc(&patient).failover(&alice), "alice"),
        (rpc(&alice).failover(&bob), "alice"),
    ] {
        call.await.unwrap();
        assert_eq!(nodes[0].requests.lock().unwrap().pop().unwrap(), format!("x of {expected}"));
    }

    let start = Instant::now();
    system.nodes()[0].rpc(&ECHO, text("hang")).failover(&patient).await.unwrap_err();
    assert_eq!(start.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn steps_of_each_get_its_timeout() {
    let (mut cluster, _nodes) = flaky(3).await;
    let nodes = cluster.configuration();
    let patient = nodes.with_options(CallOptions::new().timeout(20 * SECOND));
    let hang = |node: gorums_core::Node| node.rpc(&ECHO, text("hang"));

    for (call, seconds) in [
        (nodes.each(hang), 5),
        (nodes.each(hang).timeout(SECOND), 1),
        (nodes.each(hang).timeout(30 * SECOND), 30),
        (patient.each(hang), 20),
        (patient.each(hang).timeout(30 * SECOND), 30),
    ] {
        let start = Instant::now();
        let error = call.majority().await.unwrap_err();

        assert_eq!(start.elapsed().as_secs_f64().round(), f64::from(seconds), "{error}");
        assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");
    }

    let start = Instant::now();
    let error = patient.each(|node| hang(node).timeout(SECOND)).majority().await.unwrap_err();
    assert_eq!((start.elapsed().as_secs(), error.kind()), (1, QuorumErrorKind::Incomplete));
}

#[tokio::test(start_paused = true)]
async fn own_retry_means_rounds_but_a_default_has_to_ask_for_them() {
    let retry = Retry::up_to(2);
    let with = |retry| CallOptions::new().retry(retry);

    for (inherited, own, has_rounds) in [
        (CallOptions::new(), with(retry), true),
        (with(retry), CallOptions::new(), false),
        (with(retry.rounds()), CallOptions::new(), true),
        (with(retry.rounds()), with(Retry::up_to(1)), false),
    ] {
        for is_failover in [true, false] {
            let (mut cluster, servers) = flaky(2).await;
            let nodes = cluster.configuration().with_options(inherited.clone());
            for server in &servers {
                server.fail(1, Status::unavailable("no leader"));
            }

            let has_succeeded = if is_failover {
                nodes.nodes()[0].rpc(&ECHO, text("x")).failover(&nodes).options(own.clone()).await.is_ok()
            } else {
                let call = nodes.quorum_call(&ECHO, text("x")).options(own.clone());
                call.staged(Stage::balanced()).first().await.is_ok()
            };
            assert_eq!(has_succeeded, has_rounds, "{inherited:?}, {own:?}, failover: {is_failover}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failover_waits_for_a_node_in_its_last_round() {
    let (mut cluster, _servers) = flaky(1).await;
    let nodes = cluster.configuration();
    cluster.stop(1).await;

    let call = nodes.nodes()[0].rpc(&ECHO, text("x")).wait_for_ready(true).retry(Retry::up_to(2));
    let call = spawn(call.failover(&nodes));
    tokio::time::sleep(SECOND).await;
    cluster.start(1).await;

    call.await.unwrap().unwrap();
}
