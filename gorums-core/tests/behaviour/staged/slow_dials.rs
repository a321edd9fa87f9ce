//! The time that a request waits for its node's connection is not part of the node's latency.

use std::sync::Arc;
use std::time::Duration;

use gorums_core::testing::{Network, Traffic};
use gorums_core::{CallType, Code, Configuration, Connector, Method, Server, Stage};
use tokio::time::sleep;

use crate::common::{ECHO, MS, OnConfiguration, OnNode, SECOND, Test, text};
use crate::staged::cluster::{Action, Nodes};

const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(40);
/// Shorter than the delay after which a new balanced call hedges.
const DIAL_TIME: Duration = Duration::from_millis(500);

/// Returns two unconnected nodes. Node 1 is the nearer one, but slow to dial.
fn near_and_distant() -> Configuration {
    let network = Network::new();
    for (id, round_trip) in [(1, NEAR_ROUND_TRIP), (2, DISTANT_ROUND_TRIP)] {
        let listener = network.listen(format!("node{id}:1"));
        listener.faults().set_link(round_trip, 1_000_000_000);
        tokio::spawn(Server::builder().add_service(Test::new(id)).serve_with_incoming(listener));
    }

    let connector = move |address: Arc<str>| {
        let network = network.clone();
        async move {
            if &*address == "node1:1" {
                sleep(DIAL_TIME).await;
            }
            network.connect(address).await
        }
    };
    Configuration::builder().nodes(["node1:1", "node2:1"]).connector(connector).connect_lazy().unwrap()
}

#[tokio::test(start_paused = true)]
async fn latency_of_a_reply_excludes_the_dial() {
    let nodes = near_and_distant();

    nodes.quorum_call(&ECHO, text("x")).all().await.unwrap();

    assert!(nodes.nodes()[0].latency().unwrap() <= 2 * NEAR_ROUND_TRIP, "{:?}", nodes.nodes()[0].latency());
}

#[tokio::test(start_paused = true)]
async fn hedge_during_a_dial_leaves_the_node_unmeasured() {
    let nodes = near_and_distant();

    nodes
        .quorum_call(&ECHO, text("x"))
        .staged(Stage::balanced_after(100 * MS).in_order())
        .first()
        .await
        .unwrap();

    assert_eq!(nodes.nodes()[0].latency(), None);
}

#[tokio::test(start_paused = true)]
async fn balanced_calls_prefer_the_near_node_after_waiting_for_its_dial() {
    let nodes = near_and_distant();
    let call = || nodes.quorum_call(&ECHO, text("x")).staged(Stage::balanced());
    call().all().await.unwrap();

    for _ in 0..100 {
        call().first().await.unwrap();
    }

    let distant_requests = nodes.nodes()[1].stats().queue.offered;
    assert!(distant_requests <= 5, "{distant_requests}");
}

#[tokio::test(start_paused = true)]
async fn failovers_return_to_a_node_that_was_slow_to_accept_its_stream() {
    const RPC: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc).idempotent();
    let mut nodes = Nodes::unmeasured(3).await;
    nodes.set(3, Action::FailWith(Code::Unavailable));
    nodes.cluster.faults(1).set_both(Traffic::Hold);
    nodes.configuration = nodes.cluster.configuration();
    let all = &nodes.configuration;
    let failover = || all.nodes()[2].rpc(&RPC, String::new()).timeout(SECOND).failover(all);
    assert_eq!(failover().await.unwrap(), 2);

    nodes.cluster.faults(1).set_link(MS, 1_000_000_000);
    nodes.set(2, Action::Reply(DISTANT_ROUND_TRIP));
    for _ in 0..20 {
        nodes.call().majority().await.unwrap();
    }

    assert_eq!(failover().await.unwrap(), 1);
}
