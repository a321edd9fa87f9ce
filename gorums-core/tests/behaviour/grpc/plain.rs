//! Plain gRPC calls to a gorums service, tested against both a standalone server and a mounted one.

mod connections;
mod downloads;
mod guards;
mod input;
mod like_tonic;
mod parallel;
mod termination;
mod twin;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::{Stream, TryStreamExt};
use gorums_core::testing::{Faults, Listener, Network};
use gorums_core::{
    CallType, Cbor, Code, Connector, Method, Methods, Prost, Server, ServerBuilder, ServerContext,
    ServerHandle, Service, Status, UploadMethod,
};
use h2::SendStream;
use h2::client::ResponseFuture;
use prost::Message;
use test_support::tonic_client;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream, copy, duplex, sink, split};
use tokio::time::sleep;
use tonic::Request;
use tonic::transport::Channel;

use crate::common::{SECOND, spawn};

const ADDRESS: &str = "node:1";
const ONE: &str = "/plain.Desk/One";
const NOTE: &str = "/plain.Desk/Note";
const MANY: &str = "/plain.Desk/Many";
const JOIN: &str = "/plain.Desk/Join";
const PATHS: [&str; 4] = [ONE, NOTE, MANY, JOIN];

/// A service that logs the command in each request and then executes it.
#[derive(Clone, Default)]
struct Desk(Arc<Mutex<Vec<String>>>);

impl Desk {
    fn log(&self, event: &str) {
        self.0.lock().unwrap().push(event.to_owned());
    }

    async fn execute(&self, ctx: &ServerContext, command: String) -> Result<String, Status> {
        self.log(&command);
        match &*command {
            "sleep" => {
                sleep(10 * SECOND).await;
                self.log("woke");
            }
            "wait" => {
                ctx.cancelled().await;
                self.log("cancelled");
                return Err(Status::deadline_exceeded("nobody waits"));
            }
            "long" | "flood" => return Ok("x".repeat(100_000)),
            "panic" => std::panic::resume_unwind(Box::new("told to panic")),
            _ => {}
        }
        Ok(command)
    }
}

impl Service for Desk {
    const NAME: &'static str = "plain.Desk";

    fn register(self, methods: &mut Methods) {
        static ONE: Method<String, String> = Method::prost("plain.Desk.One", CallType::QuorumCall);
        static CBOR: Method<String, String> = Method::with_codec::<Cbor>("plain.Desk.Cbor", CallType::Rpc);
        static SHADOWED: Method<String, String> = Method::prost("grpc.health.v1.Health.Check", CallType::Rpc);
        static NOTE: Method<String, ()> = Method::prost("plain.Desk.Note", CallType::Multicast);
        static MANY: Method<String, String> = Method::prost("plain.Desk.Many", CallType::StreamingQuorumCall);
        static JOIN: UploadMethod<String, String> =
            UploadMethod::with_codec::<Prost>("plain.Desk.Join", CallType::Upload);

        let desk = &Arc::new(self);
        for method in [&ONE, &CBOR, &SHADOWED] {
            methods.two_way(method, desk, async |desk, ctx, command| desk.execute(&ctx, command).await);
        }
        methods.one_way(&NOTE, desk, async |desk, ctx, command| drop(desk.execute(&ctx, command).await));
        methods.streaming(&MANY, desk, async |desk, ctx, command, mut updates| {
            let replies = match &*command {
                "flood" => 1_000,
                "alternate" => 3,
                _ => 1,
            };
            for index in 0..replies {
                if command == "alternate" {
                    ctx.grpc().unwrap().compress_replies(index % 2 == 0);
                }
                let Ok(reply) = desk.execute(&ctx, command.clone()).await else { break };
                updates.send(reply).await?;
            }
            Ok(())
        });
        methods.upload(&JOIN, desk, async |desk, ctx, chunks| {
            let command: Result<String, _> = chunks.into_stream().try_collect().await;
            desk.execute(&ctx, command.inspect_err(|_| desk.log("broken"))?).await
        });
    }
}

struct World {
    network: Network,
    faults: Faults,
    desk: Desk,
    server: ServerHandle,
    channel: Channel,
}

impl World {
    /// Starts a standalone server, and then one that is mounted in tonic.
    fn both(options: impl Fn(ServerBuilder) -> ServerBuilder) -> impl Iterator<Item = Self> {
        [false, true].into_iter().map(move |is_mounted| Self::start(is_mounted, &options))
    }

    /// Starts one server. Takes a trait object, because each generic instantiation would recompile tonic's
    /// entire server.
    fn start(is_mounted: bool, options: &dyn Fn(ServerBuilder) -> ServerBuilder) -> Self {
        eprintln!("mounted: {is_mounted}");
        let network = Network::new();
        let desk = Desk::default();

        let builder = options(Server::builder().add_service(desk.clone()).plain_grpc(true));
        let listener = network.listen(ADDRESS);
        let faults = listener.faults();

        let server;
        if is_mounted {
            let mounted = builder.mount().unwrap();
            server = mounted.handle();
            let host = tonic::transport::Server::builder().add_service(mounted.plain_service::<Desk>());
            spawn(host.serve_with_incoming(relayed(listener)));
        } else {
            let bound = builder.with_incoming(listener);
            server = bound.handle();
            spawn(bound.serve());
        }

        Self { channel: tonic_client::channel(network.clone(), ADDRESS), network, faults, desk, server }
    }

    async fn call(&self, path: &str, command: &str) -> Result<Vec<String>, Status> {
        tonic_client::call(&self.channel, path, Request::new(vec![command.to_owned()])).await
    }

    async fn open(&self, path: &str, headers: &[(&str, &str)]) -> (ResponseFuture, SendStream<Bytes>) {
        open(&self.network, path, headers).await
    }

    async fn send(&self, path: &str, headers: &[(&str, &str)], body: Vec<u8>) -> ResponseFuture {
        let (response, mut requests) = self.open(path, headers).await;
        requests.send_data(body.into(), true).unwrap();
        response
    }

    async fn code(&self, path: &str, headers: &[(&str, &str)], body: Vec<u8>) -> Code {
        let response = self.send(path, headers, body).await;
        let (_, status) = read(response).await;
        status.code()
    }

    fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.desk.0.lock().unwrap())
    }

    async fn assert_idle(&self) {
        sleep(SECOND).await;
        let stats = self.server.stats();
        assert_eq!(stats.handlers, 0);
        assert_eq!(stats.grpc_calls, 0);
        assert_eq!(stats.peer_memory, 0);
    }
}

/// Converts a listener's connections into byte streams that tonic accepts. Data that the server writes just
/// before closing a connection still reaches the client.
fn relayed(listener: Listener) -> impl Stream<Item = std::io::Result<DuplexStream>> {
    async fn pass_on(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        // Ignore errors, which only mean that one end has closed.
        let _ = copy(&mut from, &mut to).await;
        let _ = to.shutdown().await;
        let _ = copy(&mut from, &mut sink()).await;
    }

    listener.map_ok(|connection| {
        let (near, far) = duplex(64 << 10);
        let (from_client, to_client) = split(connection.into_io());
        let (from_server, to_server) = split(far);
        spawn(join(pass_on(from_client, to_server), pass_on(from_server, to_client)));
        near
    })
}

/// Opens a call with a bare HTTP/2 client, which neither enforces the deadline nor consumes the response.
async fn open(
    network: &Network,
    path: &str,
    headers: &[(&str, &str)],
) -> (ResponseFuture, SendStream<Bytes>) {
    let io = network.connect(ADDRESS.into()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(io).await.unwrap();
    spawn(connection);

    let head = http::Request::post(format!("http://{ADDRESS}{path}"));
    let head = headers.iter().fold(head, |head, (key, value)| head.header(*key, *value));
    client.send_request(head.body(()).unwrap(), false).unwrap()
}

/// Reads a response to the end, and returns its body and status.
async fn read(response: ResponseFuture) -> (Vec<u8>, Status) {
    read_response(response.await.unwrap()).await
}

async fn read_response(response: http::Response<h2::RecvStream>) -> (Vec<u8>, Status) {
    let (head, mut body) = response.into_parts();
    let mut all = Vec::new();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return (all, status);
    }

    while let Some(data) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(data.len()).unwrap();
        all.extend_from_slice(&data);
    }
    (all, Status::from_header_map(&body.trailers().await.unwrap().unwrap()).unwrap())
}

/// Prepends the gRPC prefix, which consists of the compression flag and the length.
fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Encodes `text` as an uncompressed gRPC message.
fn command(text: &str) -> Vec<u8> {
    framed(0, &text.to_owned().encode_to_vec())
}
