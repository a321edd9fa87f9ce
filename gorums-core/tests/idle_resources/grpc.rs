//! Stalled plain gRPC calls hold no more memory than the threat model allows.

use std::future::pending;

use bytes::Bytes;
use gorums::testing::{Direction, Network, Traffic};
use gorums::{Connector, Requests, Server, ServerBuilder, Status, Updates};
use prost::Message;
use tokio::time::sleep;

use crate::{MIB, SECOND, Violations, live_bytes};

const ADDRESS: &str = "node:1";
/// The number of calls per connection.
const CALLS: usize = 8;
/// How much memory one call may hold. An upload has a 4 MiB window.
const DOWNLOAD_BYTES: usize = MIB;
const STRICT_DOWNLOAD_BYTES: usize = 5 * MIB;
const UPLOAD_BYTES: usize = 9 * MIB / 2;

/// A run of zeros is also a valid sequence of empty gRPC messages. The buffer is static, so the client needs
/// no heap memory for it.
static ZEROS: [u8; 5 * MIB] = [0; 5 * MIB];

#[gorums_macros::service(package = "rest")]
trait Files {
    #[rpc(upload)]
    async fn store(&self, _chunks: Requests<Bytes>) -> Result<(), Status> {
        pending().await
    }

    #[rpc(stream)]
    async fn fetch(&self, len: u64, mut chunks: Updates<Bytes>) -> Result<(), Status> {
        loop {
            chunks.send(Bytes::from_static(&ZEROS[..len as usize])).await?;
        }
    }
}

impl Files for () {}

#[derive(Clone, Copy, Debug)]
enum Stall {
    /// Replies of this length are blocked by the client's flow-control window.
    Window(u64),
    /// Replies of this length are blocked by the socket, because the client grants huge windows but does not
    /// read.
    Socket(u64),
    /// The handler does not read the upload.
    Upload,
}

pub async fn stalled_calls(violations: &mut Violations) {
    let like_tonic = || Server::builder().plain_grpc_like_tonic();
    for len in [100, 10_000, 20_000, 100_000, 1_000_000] {
        // With long replies, one is buffered in `h2`, one is waiting for `h2`, and one is in the outbox.
        let bound = DOWNLOAD_BYTES.max(3 * len as usize + MIB / 4);
        for stall in [Stall::Window(len), Stall::Socket(len)] {
            check(violations, like_tonic(), stall, 1, CALLS * bound).await;
            if len <= 100_000 {
                check(
                    violations,
                    Server::builder().plain_grpc(true),
                    stall,
                    1,
                    CALLS * STRICT_DOWNLOAD_BYTES,
                )
                .await;
            }
        }
    }

    check(violations, like_tonic(), Stall::Upload, 1, CALLS * UPLOAD_BYTES).await;
    let limited = like_tonic().max_streams(2).max_connections(2);
    check(violations, limited, Stall::Upload, 4, 2 * 2 * UPLOAD_BYTES).await;
}

/// Stalls [`CALLS`] calls on each connection, and checks the combined client and server heap against `bound`.
async fn check(
    violations: &mut Violations,
    server: ServerBuilder,
    stall: Stall,
    connections: usize,
    bound: usize,
) {
    let network = Network::new();
    let listener = network.listen(ADDRESS);
    if let Stall::Socket(_) = stall {
        listener.faults().set(Direction::ToClient, Traffic::StopReading);
    }
    let server = server.add_service(FilesServer::new(())).with_incoming(listener);
    let handle = server.handle();
    tokio::spawn(server.serve());

    let idle = live_bytes();
    let mut calls = Vec::new();
    for _ in 0..connections {
        calls.extend(open_calls(&network, stall).await);
    }
    sleep(SECOND).await;

    let name = format!("{connections} connections with {CALLS} gRPC calls, {stall:?}");
    assert!(handle.stats().handlers >= CALLS / 2, "{name}: {:?}", handle.stats());
    violations.check_heap(&name, idle, bound);

    drop(calls);
    handle.shutdown().await;
    sleep(SECOND).await;
}

type Call = (h2::client::ResponseFuture, h2::SendStream<Bytes>);

async fn open_calls(network: &Network, stall: Stall) -> Vec<Call> {
    let window = if let Stall::Socket(_) = stall { 1 << 30 } else { 65_535 };
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(window).initial_connection_window_size(1 << 30);
    let io = network.connect(ADDRESS.into()).await.unwrap();
    let (client, connection) = builder.handshake::<_, Bytes>(io).await.unwrap();
    tokio::spawn(connection);

    let (method, body) = match stall {
        Stall::Upload => ("Store", Bytes::from_static(&ZEROS)),
        Stall::Window(len) | Stall::Socket(len) => {
            let request = len.encode_to_vec();
            ("Fetch", [&[0, 0, 0, 0, request.len() as u8][..], &request].concat().into())
        }
    };

    let open = |_| {
        let head = http::Request::post(format!("http://{ADDRESS}/rest.Files/{method}"));
        let (response, mut requests) = client.clone().send_request(head.body(()).unwrap(), false).unwrap();
        requests.send_data(body.clone(), true).unwrap();
        (response, requests)
    };
    (0..CALLS).map(open).collect()
}
