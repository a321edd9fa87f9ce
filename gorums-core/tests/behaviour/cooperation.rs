//! A caller that retries a failing call in a tight loop still lets other tasks run.

use std::time::Duration;

use futures_util::future::{LocalBoxFuture, pending};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gorums_core::testing::Network;
use gorums_core::{Configuration, Node, Server};

use crate::common::{COUNT, ECHO, NOTE, OnConfiguration, OnNode, Test, spawn, text};

/// Returns a configuration whose only node is not listening yet, so that calls fail immediately.
async fn down(network: &Network) -> Configuration {
    let builder = Configuration::builder().node(1, "node:1").connector(network.from("client"));
    let configuration = builder.connect_lazy().unwrap();
    // The first call waits for two connection attempts.
    configuration.nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
    configuration
}

/// Returns whether another task on this thread gets to run while `fails` is called in a loop.
async fn yields(fails: impl AsyncFn() -> bool) -> bool {
    let other = spawn(async {});
    for _ in 0..1_000 {
        assert!(fails().await);
    }
    other.is_finished()
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_call_yields_when_failing_immediately() {
    let configuration = down(&Network::new()).await;
    for state in ["down", "closed"] {
        let nodes = &configuration;
        let node = &configuration.nodes()[0];
        let call = || nodes.quorum_call(&ECHO, text("x"));
        let each = || nodes.each(|node| node.rpc(&ECHO, text("x")));
        let stream = || nodes.streaming_call(&COUNT, text("x")).send();

        let kinds = [
            ("rpc", yields(async || node.rpc(&ECHO, text("x")).await.is_err()).await),
            ("unicast", yields(async || node.unicast(&NOTE, text("x")).await.is_err()).await),
            ("multicast", yields(async || nodes.multicast(&NOTE, text("x")).all().await.is_err()).await),
            ("majority", yields(async || call().majority().await.is_err()).await),
            ("too few nodes", yields(async || call().threshold(2).await.is_err()).await),
            ("stream", yields(async || stream().successes().count().await == 0).await),
            ("correctable", yields(async || call().send().correctable(2).done().await.is_err()).await),
            ("detached", yields(async || call().send().detach().map(|()| true).await).await),
            ("each", yields(async || each().majority().await.is_err()).await),
            ("each, too few nodes", yields(async || each().threshold(2).await.is_err()).await),
        ];

        assert!(kinds.iter().all(|(_, yields)| *yields), "{state}: {kinds:?}");
        configuration.close().await;
    }
}

/// Runs `job` inside `depth` nested `FuturesUnordered` sets. Each set also contains `idle` futures that never
/// finish.
fn nested(job: LocalBoxFuture<'_, ()>, depth: usize, idle: usize) -> LocalBoxFuture<'_, ()> {
    (0..depth).fold(job, |job, _| {
        let mut set: FuturesUnordered<_> = (0..idle).map(|_| pending().boxed_local()).collect();
        set.push(job);
        async move { _ = set.next().await }.boxed_local()
    })
}

#[tokio::test(start_paused = true)]
async fn failing_calls_in_nested_futures_unordered_yield() {
    let nodes = &down(&Network::new()).await;
    let rpc = |node: &Node| node.rpc(&ECHO, text("x"));
    let job = |kind| match kind {
        "rpc" => rpc(&nodes.nodes()[0]).map(drop).boxed_local(),
        "majority" => nodes.quorum_call(&ECHO, text("x")).majority().map(drop).boxed_local(),
        "multicast" => nodes.multicast(&NOTE, text("x")).all().map(drop).boxed_local(),
        "stream" => nodes.streaming_call(&COUNT, text("x")).send().count().map(drop).boxed_local(),
        _ => nodes.each(move |node| rpc(&node)).all().map(drop).boxed_local(),
    };

    let mut starving = Vec::new();
    for kind in ["rpc", "majority", "multicast", "stream", "each"] {
        for (depth, idle) in [(0, 0), (1, 0), (2, 4), (3, 4)] {
            for count in 1..=16 {
                let start = || nested(job(kind), depth, idle);
                let mut jobs: FuturesUnordered<_> = (0..count).map(|_| start()).collect();
                jobs.extend((0..idle).map(|_| pending().boxed_local()));

                // The jobs start in lockstep, and only drift apart after their first yield.
                for _ in 0..3 {
                    let other = spawn(async {});
                    let mut restarts = 0;
                    while !other.is_finished() && restarts < 300 {
                        jobs.next().await;
                        jobs.push(start());
                        restarts += 1;
                    }
                    starving.extend((!other.is_finished()).then_some((kind, depth, idle, count)));
                }
            }
        }
    }

    assert!(starving.is_empty(), "(kind, depth, idle futures, jobs): {starving:?}");
}

#[tokio::test]
async fn busy_retry_loop_reaches_node_that_comes_up() {
    let network = Network::new();
    let configuration = down(&network).await;
    let server = Server::builder().add_service(Test::new(1)).with_incoming(network.listen("node:1"));
    let serving = spawn(server.serve());

    // Check the wall clock, because a timer cannot interrupt a loop that never yields.
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while configuration.quorum_call(&ECHO, text("x")).majority().await.is_err() {
        assert!(std::time::Instant::now() < deadline, "the node was never dialled again");
    }
    serving.abort();
}
