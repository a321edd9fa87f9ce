//! Tests that a client never mixes timestamps from different oracles.

use common::testing::SECOND;
use gorums::{Configuration, Server, ServerHandle};
use raft::Storage;
use raft::testing::Links;
use tso::{Client, Options, TsoNode};

/// Bootstraps a single-node oracle, and returns its cluster id and server handle.
async fn oracle(links: &Links, id: u32) -> (String, ServerHandle) {
    let options = raft::Options::new(id, Links::address(id));
    let storage = Storage::in_memory().unwrap();
    let node = TsoNode::start(options, storage, |builder| builder, Options::default(), None).await.unwrap();
    node.raft().initialize([(id, Links::address(id))].into()).await.unwrap();

    let bound = node.add_services(Server::builder(), false, false).with_incoming(links.listen(id));
    let server = bound.handle();
    tokio::spawn(bound.serve());

    tokio::time::sleep(5 * SECOND).await;
    (node.raft().cluster_id().unwrap().to_string(), server)
}

fn client(links: &Links, ids: &[u32]) -> Client {
    let nodes = ids.iter().map(|id| (*id, Links::address(*id)));
    Client::builder()
        .nodes(nodes)
        .connections(Configuration::builder().connector(links.from(0)))
        .build()
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn client_rejects_node_list_that_mixes_oracles() {
    let links = Links::new(2);
    let (first, _) = oracle(&links, 1).await;
    let (second, _) = oracle(&links, 2).await;

    let error = client(&links, &[1, 2]).get().await.unwrap_err().to_string();
    assert!(error.contains(&first), "{error}");
    assert!(error.contains(&second), "{error}");
}

#[tokio::test(start_paused = true)]
async fn client_rejects_different_oracle_at_same_address() {
    let links = Links::new(1);
    let (first, server) = oracle(&links, 1).await;
    let bound = client(&links, &[1]);
    bound.get().await.unwrap();

    server.shutdown().await;
    let (second, _) = oracle(&links, 1).await;

    let error = format!("{:#}", bound.get().await.unwrap_err());
    assert!(error.contains(&first), "{error}");
    assert!(error.contains(&second), "{error}");

    client(&links, &[1]).get().await.unwrap();
}
