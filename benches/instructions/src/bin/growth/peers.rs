//! Workloads with many peers of one server. The peers connect one at a time, stay until all are connected,
//! and then leave.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use gorums::testing::Network;
use gorums::{Connector, Health, PeerLimits, ServerBuilder, ServerHandle, wire};
use h2::{RecvStream, SendStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::Workload;
use crate::world::{
    PAUSE, WorkClient, WorkNodeClient, WorkServer, Worker, address, client, client_ip, serve, server,
};

const CLIENTS: u64 = 250;
const HOUR: Duration = Duration::from_secs(3_600);

pub(crate) const WORKLOADS: &[Workload] = &[
    Workload { name: "named clients", size: CLIENTS, run: |clients| Box::pin(named(clients, server())) },
    Workload { name: "anonymous clients", size: CLIENTS, run: |clients| Box::pin(anonymous(clients)) },
    Workload { name: "clients with callbacks", size: CLIENTS, run: |clients| Box::pin(called_back(clients)) },
    Workload {
        name: "clients with peer limits",
        size: CLIENTS,
        run: |clients| Box::pin(named(clients, limited())),
    },
    Workload { name: "plain gRPC clients", size: CLIENTS, run: |clients| Box::pin(plain_grpc(clients)) },
    Workload { name: "bans", size: 2_000, run: |bans| Box::pin(banned(bans)) },
    Workload { name: "rejected clients", size: 100, run: |clients| Box::pin(refused_clients(clients)) },
    Workload { name: "rejected requests", size: 250, run: |calls| Box::pin(refused_requests(calls)) },
];

fn limited() -> ServerBuilder {
    let limits = PeerLimits::new().requests_per_second(1_000).bytes_per_second(1 << 20).connections(2);
    server().peer_limits(limits).max_peer_memory(1 << 30)
}

/// Connects Rust clients, which identify themselves to the server by name.
async fn named(number: u32, server: ServerBuilder) {
    let network = Network::new();
    let server = serve(&network, 1, server);

    let mut clients = Vec::new();
    for _ in 0..number {
        let nodes = client(&network, 1).connect_lazy().expect("the address should be valid");
        nodes.echo(7).all().await.expect("the server should be up");
        clients.push(nodes);
    }
    assert_eq!(server.stats().named_clients, clients.len());
}

/// Connects clients that offer services but have neither a name nor an id, like Go clients.
async fn anonymous(number: u32) {
    let network = Network::new();
    let server = serve(&network, 1, server());

    let mut streams = Vec::new();
    for _ in 0..number {
        streams.push(open(&network, grpc_request(wire::NODE_STREAM).header(wire::NODE_ID, 0), None).await);
    }
    assert_eq!(server.clients().len(), streams.len());
}

/// Disconnects each client while the server is waiting for its reply to a callback.
async fn called_back(number: u32) {
    let network = Network::new();
    let server = serve(&network, 1, server());

    let mut clients = Vec::new();
    for _ in 0..number {
        let builder = client(&network, 1).serve_callbacks(WorkServer::new(Worker));
        clients.push(builder.connect().await.expect("the server should be up"));
    }

    let calls: JoinSet<_> = server.clients().iter().map(|client| client.hold(7).into_future()).collect();
    sleep(PAUSE).await;
    assert_eq!(server.stats().calls, clients.len());

    for client in &clients {
        client.abort().await;
    }
    assert!(calls.join_all().await.iter().all(Result::is_err));
}

/// Connects plain gRPC clients, each of which watches the server's health.
async fn plain_grpc(number: u32) {
    const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

    let network = Network::new();
    let server = serve(&network, 1, server().health(&Health::new()));

    let mut calls = Vec::new();
    for _ in 0..number {
        let (_, replies) =
            open(&network, grpc_request("/grpc.health.v1.Health/Watch"), Some(EMPTY_MESSAGE)).await;
        calls.push(replies);
    }
    assert_eq!(server.stats().grpc_calls, calls.len());
}

async fn banned(bans: u32) {
    let network = Network::new();
    let server = serve(&network, 1, server());
    ban(&server, bans + 1);
    client(&network, 1).connect().await.expect_err("the client should be banned");
}

async fn refused_clients(number: u32) {
    let network = Network::new();
    ban(&serve(&network, 1, server()), number);
    for _ in 0..number {
        client(&network, 1).connect().await.expect_err("the client should be banned");
    }
}

async fn refused_requests(calls: u32) {
    let network = Network::new();
    serve(&network, 1, server().peer_limits(PeerLimits::new().requests_per_second(1)));
    let nodes = client(&network, 1).connect().await.expect("the server should be up");
    nodes.echo(7).all().await.expect("the request should be within the limit");

    let calls: JoinSet<_> = (0..calls).map(|_| nodes.echo(7).all()).collect();
    // After many rejections, the server reads more slowly. A few requests are therefore read late enough for
    // the rate limit to admit them.
    assert!(calls.join_all().await.iter().filter(|reply| reply.is_ok()).count() <= 2);
}

/// Bans the IP addresses of the first `clients` clients that will connect.
fn ban(server: &ServerHandle, clients: u32) {
    (0..clients).for_each(|earlier| server.ban(IpAddr::from(client_ip(earlier)), HOUR));
}

fn grpc_request(path: &str) -> http::request::Builder {
    http::Request::post(format!("http://{}{path}", address(1))).header("content-type", "application/grpc")
}

/// Sends a request over a new HTTP/2 connection, and waits for the response. If `body` is given, sends it and
/// ends the request stream. Otherwise, the stream stays open.
async fn open(
    network: &Network,
    request: http::request::Builder,
    body: Option<Bytes>,
) -> (SendStream<Bytes>, RecvStream) {
    let io = network.connect(address(1).into()).await.expect("the server should be listening");
    let (mut requests, connection) = h2::client::handshake(io).await.expect("the handshake should succeed");
    tokio::spawn(connection);

    let (response, mut sent) = requests
        .send_request(request.body(()).expect("the request should be valid"), false)
        .expect("the stream should open");
    if let Some(body) = body {
        sent.send_data(body, true).expect("the stream should be open");
    }
    (sent, response.await.expect("the server should respond").into_body())
}
