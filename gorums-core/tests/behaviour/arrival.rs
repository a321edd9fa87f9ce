//! A handler can tell how long its request has waited. These tests use a paused clock.

use gorums_core::testing::Network;
use gorums_core::{CallType, Configuration, Method, Server, Service};
use tokio::time::sleep;

use crate::common::{OnNode, SECOND, answering, spawn_at};

/// Holds its turn for a second, and returns how many seconds its request had waited before that.
static WAITED: Method<(), u64> = Method::prost("test.Test.Waited", CallType::Rpc);

fn service() -> impl Service {
    answering(&WAITED, (), async |_, ctx, ()| {
        let waited = ctx.received_at().elapsed();
        sleep(SECOND).await;
        Ok(waited.as_secs())
    })
}

async fn assert_requests_wait_in_turn(nodes: &Configuration) {
    nodes.wait_connected().await.unwrap();
    // The age of the connection must not count.
    sleep(5 * SECOND).await;

    let calls = [(); 3].map(|()| nodes.nodes()[0].rpc(&WAITED, ()).timeout(10 * SECOND).send());

    for (expected, call) in (0..).zip(calls) {
        assert_eq!(call.await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn remote_request_arrives_before_it_waits_for_its_turn() {
    let network = Network::new();
    let _handle = spawn_at(Server::builder().add_service(service()), &network, "node:1");
    let nodes = Configuration::builder().nodes(["node:1"]).connector(network).connect_lazy().unwrap();

    assert_requests_wait_in_turn(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn local_request_arrives_before_it_waits_for_its_turn() {
    let nodes = Configuration::builder().local_node(1, service()).connect_lazy().unwrap();

    assert_requests_wait_in_turn(&nodes).await;
}

#[cfg(feature = "grpc")]
#[tokio::test(start_paused = true)]
async fn plain_grpc_call_arrives_before_it_waits_for_a_slot() {
    use test_support::tonic_client;

    let network = Network::new();
    let server = Server::builder().add_service(service()).plain_grpc(true).max_concurrent_requests(1);
    let _handle = spawn_at(server, &network, "node:1");
    let channel = tonic_client::channel(network, "node:1");

    // The handler ignores the fields of its request.
    let call = || tonic_client::call(&channel, "/test.Test/Waited", tonic::Request::new(vec![0_u64]));
    let (first, second) = tokio::join!(call(), call());

    let mut waits = [first.unwrap(), second.unwrap()].concat();
    waits.sort_unstable();
    assert_eq!(waits, [0, 1]);
}
