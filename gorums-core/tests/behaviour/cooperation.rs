//! Callers that repeat a failed call without a pause let other tasks run.

use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use gorums_core::testing::Network;
use gorums_core::{Configuration, Server};

use crate::common::{COUNT, ECHO, NOTE, OnConfiguration, OnNode, Test, spawn, text};

/// A node where nobody listens yet, so that calls fail at once.
async fn down(network: &Network) -> Configuration {
    let builder = Configuration::builder().node(1, "node:1").connector(network.from("client"));
    let configuration = builder.connect_lazy().unwrap();
    // The first call waits for two dials.
    configuration.nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
    configuration
}

/// Whether another task on this thread gets to run while `fails` is repeated.
async fn gives_way(fails: impl AsyncFn() -> bool) -> bool {
    let other = spawn(async {});
    for _ in 0..1_000 {
        assert!(fails().await);
    }
    other.is_finished()
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_call_that_fails_at_once_gives_way() {
    let configuration = down(&Network::new()).await;
    for state in ["down", "closed"] {
        let (nodes, node) = (&configuration, &configuration.nodes()[0]);
        let call = || nodes.quorum_call(&ECHO, text("x"));
        let each = || nodes.each(|node| node.rpc(&ECHO, text("x")));
        let stream = || nodes.streaming_call(&COUNT, text("x")).send();
        let kinds = [
            ("rpc", gives_way(async || node.rpc(&ECHO, text("x")).await.is_err()).await),
            ("unicast", gives_way(async || node.unicast(&NOTE, text("x")).await.is_err()).await),
            ("multicast", gives_way(async || nodes.multicast(&NOTE, text("x")).all().await.is_err()).await),
            ("majority", gives_way(async || call().majority().await.is_err()).await),
            ("too few nodes", gives_way(async || call().threshold(2).await.is_err()).await),
            ("stream", gives_way(async || stream().successes().count().await == 0).await),
            ("correctable", gives_way(async || call().send().correctable(2).done().await.is_err()).await),
            ("detached", gives_way(async || call().send().detach().map(|()| true).await).await),
            ("each", gives_way(async || each().majority().await.is_err()).await),
            ("each of too few", gives_way(async || each().threshold(2).await.is_err()).await),
        ];
        assert!(kinds.iter().all(|(_, gives_way)| *gives_way), "{state}: {kinds:?}");
        configuration.close().await;
    }
}

#[tokio::test]
async fn a_caller_that_never_pauses_reaches_a_node_that_comes_up() {
    let network = Network::new();
    let configuration = down(&network).await;
    let server = Server::builder().add_service(Test::new(1)).with_incoming(network.listen("node:1"));
    let serving = spawn(server.serve());
    // No timer could end a loop that never gives way.
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while configuration.quorum_call(&ECHO, text("x")).majority().await.is_err() {
        assert!(std::time::Instant::now() < deadline, "the node was never dialled again");
    }
    serving.abort();
}
