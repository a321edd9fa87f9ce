//! A custom transport needs no changes to gorums, only a connector and a stream of incoming connections.
//! These tests use Unix sockets.
#![cfg(unix)]

use std::io;
use std::sync::Arc;

use futures_util::{Stream, stream};
use gorums_core::{Configuration, ConfigurationBuilder, Server, System};
use tokio::net::{UnixListener, UnixStream};

use crate::common::{OnConfiguration, SAFE, Test, spawn, text, within};

/// A temporary directory for one test's sockets.
struct Sockets(tempfile::TempDir);

impl Sockets {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, node: u32) -> String {
        self.0.path().join(format!("{node}.sock")).to_str().unwrap().to_owned()
    }

    fn listen(&self, node: u32) -> impl Stream<Item = io::Result<UnixStream>> + Send + use<> {
        let _ = std::fs::remove_file(self.path(node));
        let listener = UnixListener::bind(self.path(node)).unwrap();
        stream::poll_fn(move |cx| listener.poll_accept(cx).map(|io| Some(io.map(|(io, _)| io))))
    }
}

fn over_unix_sockets(builder: ConfigurationBuilder) -> ConfigurationBuilder {
    builder.connector(|path: Arc<str>| async move { UnixStream::connect(&*path).await })
}

#[tokio::test]
async fn calls_and_reconnects_work_over_unix_sockets() {
    let sockets = Sockets::new();
    let serve = |node: u32| {
        let server =
            Server::builder().add_service(Test::new(node.into())).with_incoming(sockets.listen(node));
        let handle = server.handle();
        spawn(server.serve());
        handle
    };
    let servers = [1, 2, 3].map(serve);

    let nodes = Configuration::builder().nodes([1, 2, 3].map(|node| sockets.path(node)));
    let nodes = over_unix_sockets(nodes).connect().await.unwrap();
    assert_eq!(nodes.quorum_call(&SAFE, text("a")).all().await.unwrap().text, "a");

    servers[0].abort().await;
    assert_eq!(nodes.quorum_call(&SAFE, text("b")).majority().await.unwrap().text, "b");

    serve(1);
    within("the restarted node", nodes.wait_connected()).await.unwrap();
    assert_eq!(nodes.quorum_call(&SAFE, text("c")).all().await.unwrap().text, "c");
}

#[tokio::test]
async fn members_call_each_other_over_unix_sockets() {
    let sockets = Sockets::new();
    let members = [1, 2].map(|node| (node, sockets.path(node)));
    let systems = [1, 2].map(|node| {
        let system = System::builder().own(node).node_map(members.clone());
        let system = system.configuration(over_unix_sockets(Configuration::builder()));
        system.with_incoming(sockets.listen(node)).unwrap().add_service(Test::new(node.into())).serve()
    });

    for system in &systems {
        let peers = within("both members", system.wait_for_peers(|peers| peers.len() == 2)).await.unwrap();
        assert_eq!(peers.quorum_call(&SAFE, text("a")).all().await.unwrap().text, "a");
    }
}
