//! `Debug` output names metadata keys, but never shows their values, which may be tokens.

use gorums_core::testing::Network;
use gorums_core::{CallOptions, Configuration, ConnectRequest, MetadataMap, MetadataValue, Server};
use tokio::sync::mpsc;

const TOKEN: &str = "secret-token";

fn credentials() -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", MetadataValue::from_static(TOKEN));
    metadata
}

#[track_caller]
fn assert_shows_only_the_key(output: &str) {
    assert!(output.contains("authorization"), "{output}");
    assert!(!output.contains(TOKEN), "{output}");
}

#[test]
fn call_options_show_only_keys() {
    assert_shows_only_the_key(&format!("{:?}", CallOptions::new().metadata(credentials())));
}

#[tokio::test(start_paused = true)]
async fn connect_request_shows_only_keys() {
    let network = Network::new();
    let (sender, mut outputs) = mpsc::channel(1);
    let server = Server::builder().on_connect(move |request: ConnectRequest| {
        sender.try_send(format!("{request:?}")).unwrap();
        async { Ok(()) }
    });
    tokio::spawn(server.serve_with_incoming(network.listen("node:1")));

    let builder = Configuration::builder().nodes(["node:1"]).connector(network).metadata(credentials());
    let _nodes = builder.connect().await.unwrap();

    assert_shows_only_the_key(&outputs.recv().await.unwrap());
}
