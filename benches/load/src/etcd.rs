//! A load generator for etcd, driven by the same loop as the example stores' benchmarks.
//!
//! The client shares the cores with the servers, so it does as little as possible: it speaks gRPC directly
//! over `h2`, on one thread, and checks a reply's status without decoding its message.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes};
use common::load::Load;
use h2::client::SendRequest;
use http::{HeaderValue, Request, Uri, header};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::serve;

/// Matches the default timeout of the `raft` example.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Large enough that replies never wait for flow control.
const WINDOW: u32 = 16 << 20;
/// gRPC prefixes each message with a compression flag and a four-byte length.
const PREFIX_LEN: usize = 5;

/// Runs the load, and prints the results.
pub(crate) fn run(address: &str, load: &Load) -> Result<()> {
    serve::runtime(Some(0))?.block_on(async {
        let connection =
            connect(address).await.with_context(|| format!("cannot connect to etcd at `{address}`"))?;
        let method = |name| {
            let uri = format!("http://{address}/etcdserverpb.KV/{name}").parse()?;
            anyhow::Ok(Method { connection: connection.clone(), uri })
        };
        let range = method("Range")?;
        let put = method("Put")?;

        let get = move |key| range.clone().call(KeyValue { key, value: Bytes::new() });
        let put = move |key, value| put.clone().call(KeyValue { key, value });
        ensure!(load.run(get, put).await == ExitCode::SUCCESS, "the benchmark against `{address}` failed");
        Ok(())
    })
}

async fn connect(address: &str) -> Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;

    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
    let (requests, connection) = builder.handshake(stream).await?;
    tokio::spawn(connection);
    Ok(requests)
}

/// etcd's `PutRequest`. With an empty value, the same message also encodes a `RangeRequest` for a
/// linearizable read of one key.
#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// A unary gRPC method on one server.
#[derive(Clone)]
struct Method {
    connection: SendRequest<Bytes>,
    uri: Uri,
}

impl Method {
    async fn call(self, message: KeyValue) -> Result<()> {
        let mut body = Vec::with_capacity(PREFIX_LEN + message.encoded_len());
        body.put_u8(0);
        body.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut body)?;

        timeout(TIMEOUT, self.exchange(body.into())).await.context("etcd is not responding")?
    }

    async fn exchange(self, body: Bytes) -> Result<()> {
        let request = Request::post(self.uri)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        let (response, mut stream) = self.connection.ready().await?.send_request(request, false)?;
        stream.send_data(body, true)?;

        let (head, mut reply) = response.await?.into_parts();
        while let Some(chunk) = reply.data().await {
            reply.flow_control().release_capacity(chunk?.len())?;
        }

        // A call that fails immediately carries its status in the headers instead of the trailers.
        let trailers = reply.trailers().await?.unwrap_or(head.headers);
        ensure!(trailers.get("grpc-status").is_some_and(|code| code == "0"), "etcd returned {trailers:?}");
        Ok(())
    }
}
