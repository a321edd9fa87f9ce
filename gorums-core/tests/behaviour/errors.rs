//! How errors are displayed, on their own and in an `anyhow` chain. Each cause must appear exactly once.

use std::error::Error;
use std::io;

use crate::common::{ECHO, OnConfiguration, OnNode, Text, Transport, faulty, text, within};
use gorums_core::{ClientTls, ConfigError, Configuration, Node, ReplySet, Server, System};

/// Returns the error as `anyhow` formats it with `{:#}` and `{:?}`. Asserts that the former matches the
/// error's own `{:#}` output.
fn printed(error: impl Error + Send + Sync + 'static) -> [String; 2] {
    let unwrapped = format!("{error:#}");
    let error = anyhow::Error::new(error);
    let line = format!("{error:#}");
    assert_eq!(line, unwrapped);

    // Strip the backtrace that `RUST_BACKTRACE` adds.
    let report = format!("{error:?}");
    [line, report.split("\n\nStack backtrace").next().unwrap().to_owned()]
}

#[tokio::test(start_paused = true)]
async fn node_error_prints_each_cause_once() {
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    cluster.kill(2).await;
    let configuration = cluster.configuration();
    let call = |id: u32, request| configuration.node(id).unwrap().rpc(&ECHO, text(request));

    let error = within("the call", call(2, "x")).await.unwrap_err();
    let refused = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    assert_eq!(refused, Some(io::ErrorKind::ConnectionRefused));
    assert_eq!(format!("{error:?}"), format!("{error:#}"), "what `main` prints");
    assert_eq!(
        printed(error),
        [
            "node 2 (node2:1): no connection, never sent (is the node up, and its address right?): nothing is listening on node2:1",
            "node 2 (node2:1): no connection, never sent (is the node up, and its address \
             right?)\n\nCaused by:\n    nothing is listening on node2:1"
        ]
    );

    // A status is printed inline, not as a separate cause.
    let answered = "node 1 (node1:1): the node answered FailedPrecondition: told to fail";
    assert_eq!(printed(call(1, "fail").await.unwrap_err()), [answered, answered]);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn quorum_error_prints_each_node_once() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    cluster.kill(3).await;
    let configuration = cluster.configuration();
    let call = configuration.quorum_call(&ECHO, text("fail:2")).quorum(|_: &mut ReplySet<_>| None::<()>);
    let error = within("the call", call).await.unwrap_err();

    let parts = [
        "test.Test.Echo: quorum out of reach: 1 of 3 nodes had succeeded",
        "node 2 (node2:1): the node answered FailedPrecondition: told to fail",
        "node 3 (node3:1): no connection, never sent (is the node up, and its address right?): nothing is listening on node3:1",
    ];
    let line = parts.join("; ");
    assert_eq!(error.to_string(), line);
    assert_eq!(format!("{error:#}"), parts.join("\n  "));
    assert_eq!(format!("{error:?}"), format!("{error:#}"));

    let error = anyhow::Error::new(error);
    assert_eq!(format!("{error:#}"), line);
    assert_eq!(error.chain().count(), 1);

    let ConfigError::Connect(nodes) = configuration.wait_connected().await.unwrap_err() else { panic!() };
    let line = format!("could not connect to every node: {}", parts[2]);
    assert_eq!(printed(ConfigError::Connect(nodes)), [line.clone(), line]);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test]
async fn setup_errors_print_each_cause_once() {
    let taken = Server::builder().bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().to_string();
    let in_use = std::net::TcpListener::bind(&address).unwrap_err();
    let line = format!("cannot listen on {address}: {in_use}");
    let report = format!("cannot listen on {address}\n\nCaused by:\n    {in_use}");

    assert_eq!(printed(Server::builder().bind(&address).await.unwrap_err()), [line.clone(), report.clone()]);
    let system = System::builder().nodes([address.clone()]).own(1).bind().await;
    assert_eq!(printed(system.unwrap_err()), [line, report]);

    let missing = std::fs::read("/nowhere/ca.pem").unwrap_err();
    let what = "cannot read /nowhere/ca.pem (does the file exist, and can this process read it?)";
    assert_eq!(
        printed(ClientTls::from_ca_file("/nowhere/ca.pem").unwrap_err()),
        [format!("{what}: {missing}"), format!("{what}\n\nCaused by:\n    {missing}")]
    );

    let bound = System::builder().nodes(["127.0.0.1:1"]).own(1).listen("127.0.0.1:0").bind().await.unwrap();
    let system = bound.on_stop(async { Err("the disk is full") }).serve();
    assert_eq!(
        printed(system.stop().await.unwrap_err()),
        [
            "the system did not stop cleanly: the disk is full",
            "the system did not stop cleanly\n\nCaused by:\n    the disk is full"
        ]
    );

    let error = Configuration::builder().nodes(["10.0.0.1"]).connect_lazy().unwrap_err();
    let line = error.to_string();
    assert_eq!(printed(error), [line.clone(), line]);
}

#[tokio::test(start_paused = true)]
async fn quorum_error_summarizes_nodes_that_were_not_called() {
    let (mut cluster, _) = faulty(Transport::Memory, 20).await;
    cluster.kill(15).await;
    let nodes = cluster.configuration();
    nodes.quorum_call(&ECHO, text("x")).send().into_map().await;

    let but_first = |request: &Text, node: &Node| (node.id() != 1).then(|| request.clone());
    let error = nodes.quorum_call(&ECHO, text("x")).map_request(but_first).threshold(19).await.unwrap_err();

    let lines = [
        "test.Test.Echo: quorum out of reach: 0 of 20 nodes had succeeded, 19 needed",
        "node 15 (node15:1): no connection, never sent (is the node up, and its address right?): nothing is listening on node15:1",
        "1 node: skipped: the call had no request for it",
        "18 nodes: not sent, because the call had already ended",
    ];
    assert_eq!(error.to_string(), lines.join("; "));
    assert_eq!(error.nodes().len(), 20);
}
