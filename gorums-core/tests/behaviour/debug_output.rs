//! `Debug` output names metadata keys, but never shows their values, which may be tokens.

use std::error::Error;

use gorums_core::testing::Network;
use gorums_core::{
    CallOptions, Code, Configuration, ConnectRequest, MetadataMap, MetadataValue, NodeErrorKind, Server,
    Status,
};
use tokio::sync::mpsc;

use crate::common::{ECHO, OnNode, text};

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

#[tokio::test(start_paused = true)]
async fn errors_show_only_the_keys_of_a_status() {
    let status = || Status::with_metadata(Code::Unauthenticated, "try this token", credentials());
    assert_shows_only_the_key(&format!("{:?}", NodeErrorKind::Status(status())));

    let network = Network::new();
    let server = Server::builder().on_connect(move |_| async move { Err(status()) });
    tokio::spawn(server.serve_with_incoming(network.listen("node:1")));

    let nodes = Configuration::builder().nodes(["node:1"]).connector(network).connect_lazy().unwrap();
    let error = nodes.nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
    assert_shows_only_the_key(&format!("{error:?} {:?}", error.source()));
}
