//! The response that accepts a stream carries the node's load report, unless a proxy might reject it as too
//! large.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures_util::future::join_all;
use gorums_core::testing::Network;
use gorums_core::{CallType, Configuration, Connector, Method, Server, wire};
use tokio::time::sleep;

use crate::common::{OnNode, SECOND, service_fn, spawn, spawn_at, within};

const ADDRESS: &str = "node1:1";
/// The default size of nginx's buffer for response headers.
const PROXY_BUFFER: usize = 4 << 10;

static METHODS: LazyLock<Vec<Method<(), ()>>> = LazyLock::new(|| {
    let name = |number| &*format!("company.catalog.v1.MetadataService.ListTablesOfKind{number}").leak();
    (0..50).map(|number| Method::prost(name(number), CallType::Rpc)).collect()
});

/// Starts a node, and lets one call of each of its first `count` methods time out, so that it reports them as
/// slow.
async fn node_with_slow_methods(count: usize) -> Network {
    let service = service_fn(|methods| {
        for method in &*METHODS {
            methods.two_way(method, &Arc::new(()), async |_, ctx, ()| {
                ctx.release();
                sleep(2 * SECOND).await;
                Ok(())
            });
        }
    });
    let network = Network::new();
    spawn_at(Server::builder().add_service(service), &network, ADDRESS);

    let nodes = Configuration::builder().nodes([ADDRESS]).connector(network.clone()).connect().await.unwrap();
    let call = |method| nodes.nodes()[0].rpc(method, ()).timeout(SECOND).into_future();
    join_all(METHODS[..count].iter().map(call)).await;
    sleep(2 * SECOND).await;
    network
}

/// Opens a stream as an HTTP/2 proxy does for a Rust client.
async fn open_stream(network: &Network) -> (http::Response<h2::RecvStream>, h2::SendStream<Bytes>) {
    let io = network.connect(ADDRESS.into()).await.unwrap();
    let (client, connection) = h2::client::handshake(io).await.unwrap();
    spawn(connection);

    let request = http::Request::post(format!("http://{ADDRESS}{}", wire::NODE_STREAM))
        .header("content-type", "application/grpc")
        .header(wire::FEATURES, "cancel,credit,backlog");
    let (response, sink) =
        client.ready().await.unwrap().send_request(request.body(()).unwrap(), false).unwrap();
    (response.await.unwrap(), sink)
}

#[tokio::test(start_paused = true)]
async fn short_report_is_in_the_headers() {
    let network = node_with_slow_methods(2).await;

    let (response, _sink) = open_stream(&network).await;

    assert!(response.headers().contains_key(wire::LOAD_HEADER), "{response:?}");
}

#[tokio::test(start_paused = true)]
async fn headers_fit_a_proxys_buffer_however_many_methods_are_slow() {
    for count in (10..=METHODS.len()).step_by(5) {
        let network = node_with_slow_methods(count).await;

        let (response, _sink) = open_stream(&network).await;

        let size: usize =
            response.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        assert!(size < PROXY_BUFFER, "{count} methods: {size} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn long_report_follows_in_the_stream() {
    let network = node_with_slow_methods(METHODS.len()).await;
    let (response, _sink) = open_stream(&network).await;

    let data = within("the report", response.into_body().data()).await.unwrap().unwrap();

    let text = String::from_utf8_lossy(&data);
    assert!(text.contains(METHODS[49].name()), "{text}");
}
