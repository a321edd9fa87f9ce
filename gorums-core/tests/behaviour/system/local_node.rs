//! Tests that the local node sees the latest token, and that a member warns if others cannot reach its
//! address.

use gorums_core::{CallType, Configuration, MetadataMap, Method, Node};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::common::{OnNode, SECOND, answering};

/// Replies with the connection's token, as the handler sees it before and after sleeping for the requested
/// number of seconds.
const TOKENS: Method<u32, String> = Method::prost("test.Test.Tokens", CallType::Rpc);

fn token(text: &str) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", text.parse().unwrap());
    metadata
}

fn local_node(tokens: watch::Receiver<MetadataMap>) -> Node {
    let service = answering(&TOKENS, (), async |_, ctx, seconds| {
        let read = || ctx.connection_metadata().get("token").unwrap().to_str().unwrap();
        let before = read();
        ctx.release();
        sleep(seconds * SECOND).await;
        Ok(format!("{before} {}", read()))
    });

    let nodes = Configuration::builder().metadata_from(tokens).local_node(1, service).connect_lazy().unwrap();
    nodes.node(1).unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn next_call_uses_renewed_token_on_every_order_key() {
    let (renew, tokens) = watch::channel(token("0"));
    let node = local_node(tokens);

    for round in 0..4 {
        // Each round also opens a channel for a new order key.
        for key in 0..=round {
            assert_eq!(node.rpc(&TOKENS, 0).order_key(key).await.unwrap(), format!("{round} {round}"));
        }
        renew.send(token(&(round + 1).to_string())).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn running_handler_keeps_its_original_token() {
    let (renew, tokens) = watch::channel(token("old"));
    let node = local_node(tokens);
    let running = node.rpc(&TOKENS, 2).send();
    sleep(SECOND).await;

    renew.send(token("new")).unwrap();

    assert_eq!(node.rpc(&TOKENS, 0).await.unwrap(), "new new");
    assert_eq!(running.await.unwrap(), "old old");
}

#[tokio::test(start_paused = true)]
async fn last_token_is_kept_after_sender_is_dropped() {
    let (renew, tokens) = watch::channel(token("old"));
    let node = local_node(tokens);
    assert_eq!(node.rpc(&TOKENS, 0).await.unwrap(), "old old");

    renew.send(token("last")).unwrap();
    drop(renew);

    for key in [0, 0, 1] {
        assert_eq!(node.rpc(&TOKENS, 0).order_key(key).await.unwrap(), "last last");
    }
}

/// The warning is logged only once per process, so no other test in this binary may trigger it.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn warns_once_about_name_that_resolves_to_loopback() {
    use gorums_core::System;
    use test_support::Log;
    use tracing::Level;

    // Rust treats this as a host name, but the resolver turns it into 127.0.0.1 without a DNS query.
    const NAME: &str = "127.1:0";
    let (log, _guard) = Log::capture(Level::WARN);
    let member = |address| System::builder().own(1).node(1, address);

    for (builder, warnings) in [
        (member("localhost:0"), 0),
        (member("127.0.0.1:0"), 0),
        (member(NAME).listen(NAME), 0),
        (member(NAME), 1),
        (member(NAME), 0),
    ] {
        let described = format!("{builder:?}");
        builder.bind().await.unwrap().stop().await.unwrap();
        assert_eq!(log.take_lines("set `listen`").len(), warnings, "{described}");
    }
}
