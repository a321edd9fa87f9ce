//! Tests that balanced stages use every node again as soon as a rejected token is renewed.

use gorums_core::{Configuration, Node, Stage};
use tokio::sync::watch;

use super::tokens::{token, token_checking_cluster};
use crate::common::{ECHO, OnConfiguration, OnNode, text};

/// Each call asks two of the three nodes, so an equal share is 20 requests.
const CALLS: usize = 30;
/// The seed decides which nodes are asked first, and therefore which ones fail.
const SEEDS: u64 = 10;

fn offered_requests(node: &Node) -> u64 {
    node.stats().queue.offered
}

/// Makes calls with a rejected token and then with a valid one, and checks that the latter reach every node.
/// `call` returns whether it succeeded.
async fn assert_every_node_is_used_after_renewal(
    seed: u64,
    is_main_stream_open: bool,
    call: impl AsyncFn(&Configuration) -> bool,
) {
    let (mut cluster, _) = token_checking_cluster().await;
    let tokens = watch::Sender::new(token(2));
    let nodes =
        cluster.configure(|builder| builder.metadata_from(tokens.subscribe()).jitter_seed(seed)).unwrap();
    if is_main_stream_open {
        nodes.wait_connected().await.unwrap();
    }

    tokens.send_replace(token(1));
    for _ in 0..CALLS {
        assert!(!call(&nodes).await, "a call succeeded with the rejected token");
    }

    let before_renewal: Vec<_> = nodes.iter().map(offered_requests).collect();
    tokens.send_replace(token(2));
    for _ in 0..CALLS {
        assert!(call(&nodes).await, "a call failed with the valid token");
    }

    for (node, before) in nodes.iter().zip(before_renewal) {
        let requests = offered_requests(node) - before;
        assert!(requests >= 15, "seed {seed}: node {} was asked only {requests} times", node.id());
    }
}

#[tokio::test(start_paused = true)]
async fn quorum_calls_use_every_node_after_renewal() {
    for seed in 0..SEEDS {
        assert_every_node_is_used_after_renewal(seed, false, async |nodes| {
            let call = nodes.quorum_call(&ECHO, text("x"));
            call.staged(Stage::balanced()).majority().await.is_ok()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_calls_use_every_node_after_renewal() {
    for seed in 0..SEEDS {
        assert_every_node_is_used_after_renewal(seed, false, async |nodes| {
            let call = nodes.each(|node: Node| node.rpc(&ECHO, text("x")));
            call.staged(Stage::balanced()).majority().await.is_ok()
        })
        .await;
    }
}

/// The nodes stay connected throughout, because they reject only the order key's stream.
#[tokio::test(start_paused = true)]
async fn calls_with_an_order_key_use_every_node_after_renewal() {
    for seed in 0..SEEDS {
        assert_every_node_is_used_after_renewal(seed, true, async |nodes| {
            let call = nodes.quorum_call(&ECHO, text("x")).order_key(1);
            call.staged(Stage::balanced()).majority().await.is_ok()
        })
        .await;
    }
}
