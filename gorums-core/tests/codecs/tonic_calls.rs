//! A handler passes on the failure of a real tonic call, and a gRPC client compresses its messages.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gorums::testing::Network;
use gorums::{Clients, Code, Connector, MetadataMap, NodeTarget, Retry, Server, Status, wire};
use h2::Reason;
use hyper_util::rt::TokioIo;
use tokio::io::{DuplexStream, duplex};
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::law::routes::{ROUTES, TEXTS, World};

const SECOND: Duration = Duration::from_secs(1);

/// What the server of a tonic call does with the request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Backend {
    IsDown,
    Refuses,
    Resets(Reason),
    AnswersHttp(u16),
    RepliesTooMuch,
    Disconnects,
    IgnoresPings,
    NeverReplies,
}

impl Backend {
    async fn serve(self, io: DuplexStream) {
        let mut connection = h2::server::handshake(io).await.unwrap();
        let (_request, mut respond) = connection.accept().await.unwrap().unwrap();
        let head = http::Response::builder();
        match self {
            Self::Refuses => drop(respond.send_response(Status::unavailable("busy").into_http(), true)),
            Self::Resets(reason) => respond.send_reset(reason),
            Self::AnswersHttp(code) => drop(respond.send_response(head.status(code).body(()).unwrap(), true)),
            Self::RepliesTooMuch => {
                let mut body = respond.send_response(head.body(()).unwrap(), false).unwrap();
                body.send_data(Bytes::from_static(&[0, 1, 0, 0, 0]), false).unwrap();
            }
            Self::IsDown | Self::Disconnects => return,
            Self::IgnoresPings => pending().await,
            Self::NeverReplies => {}
        }
        connection.accept().await;
    }

    async fn failure(self) -> Status {
        let connector = tower::service_fn(move |_| async move {
            if self == Self::IsDown {
                return Err(io::Error::from(ErrorKind::TimedOut));
            }
            let (near, far) = duplex(64 << 10);
            tokio::spawn(self.serve(far));
            Ok(TokioIo::new(near))
        });
        let endpoint = Endpoint::from_static("http://backend.test").timeout(9 * SECOND);
        let endpoint = endpoint.http2_keep_alive_interval(SECOND).keep_alive_timeout(SECOND);
        let mut client = HealthClient::new(endpoint.connect_with_connector_lazy(connector));
        client.check(HealthCheckRequest::default()).await.unwrap_err()
    }
}

/// Describes the routes on which a handler's status is not ambiguous as expected, or is not retried accordingly.
async fn violations(status: Status, is_ambiguous: bool) -> Vec<String> {
    let mut violations = Vec::new();
    for route in ROUTES {
        let world = World::start(&TEXTS, route, &MetadataMap::new()).await;
        world.fail_with(status.clone());
        let call = NodeTarget::rpc(world.node(), &TEXTS.unary, String::new()).retry(Retry::up_to(3));
        let (error, runs) = (call.await.unwrap_err(), world.take_seen().len());
        assert_eq!(error.status().unwrap().code(), status.code());
        if error.is_ambiguous() != is_ambiguous || (runs == 1) != is_ambiguous {
            violations.push(format!("{route:?}, {runs} runs: {status}"));
        }
    }
    violations
}

#[tokio::test(start_paused = true)]
async fn a_tonic_call_that_may_have_run_is_ambiguous_and_not_repeated() {
    let mut found = Vec::new();
    for backend in [
        Backend::IgnoresPings,
        Backend::NeverReplies,
        Backend::Disconnects,
        Backend::RepliesTooMuch,
        Backend::Resets(Reason::ENHANCE_YOUR_CALM),
        Backend::AnswersHttp(502),
        Backend::AnswersHttp(504),
    ] {
        let mut wrapped = Status::aborted("the backend failed");
        wrapped.set_source(Arc::new(backend.failure().await));
        let clients = Clients::new([(1, backend)]).unwrap();
        let each = clients.each(move |_| async move { Err::<(), _>(backend.failure().await) });
        for status in [backend.failure().await, wrapped, each.all().await.unwrap_err().into()] {
            found.extend(violations(status, true).await);
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_refusal_stays_certain_and_is_retried() {
    let mut own = Status::unavailable("the disk is full");
    own.set_source(Arc::new(io::Error::from(ErrorKind::StorageFull)));
    let mut found = violations(own, false).await;
    for backend in [
        Backend::IsDown,
        Backend::Refuses,
        Backend::Resets(Reason::REFUSED_STREAM),
        Backend::AnswersHttp(429),
    ] {
        found.extend(violations(backend.failure().await, false).await);
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_compressed_message_gets_the_code_that_grpc_specifies() {
    let network = Network::new();
    tokio::spawn(Server::builder().serve_with_incoming(network.listen("node:1")));
    for (encoding, code) in
        [("gzip", Code::Unimplemented), ("zstd", Code::Unimplemented), ("identity", Code::Internal)]
    {
        let io = network.connect("node:1".into()).await.unwrap();
        let (mut client, connection) = h2::client::handshake(io).await.unwrap();
        tokio::spawn(connection);
        let head = http::Request::post(format!("http://node{}", wire::NODE_STREAM))
            .header("grpc-encoding", encoding);
        let (response, mut requests) = client.send_request(head.body(()).unwrap(), false).unwrap();
        requests.send_data(Bytes::from_static(&[1, 0, 0, 0, 1, 0]), false).unwrap();
        let (head, mut body) = response.await.unwrap().into_parts();
        while body.data().await.is_some() {}
        let status = Status::from_header_map(&body.trailers().await.unwrap().unwrap()).unwrap();
        assert_eq!(status.code(), code, "{status}");
        if code == Code::Unimplemented {
            assert!(status.message().contains(encoding), "{status}");
            assert_eq!(head.headers["grpc-accept-encoding"], "identity");
        }
    }
}
