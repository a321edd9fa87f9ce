//! Standard grpcio stubs and grpcurl call a gorums service over plain gRPC. `interop.proto` describes the
//! service.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use gorums::{
    Code, MetadataMap, Requests, Server, ServerContext, ServerHandle, ServiceError, Status, Updates,
};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::{python, scripts};

/// A generous timeout, whose only purpose is to turn a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, prost::Message)]
struct Shape {
    #[prost(uint32, tag = "1")]
    size: u32,
    #[prost(bool, tag = "2")]
    compressed: bool,
}

#[derive(Clone, prost::Message)]
struct Payload {
    #[prost(bytes = "bytes", tag = "1")]
    body: Bytes,
    #[prost(bool, tag = "2")]
    expect_compressed: bool,
}

#[derive(Clone, prost::Message)]
struct Failure {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl ServiceError for Failure {
    type Codec = gorums::Prost;
    const NAME: &str = "interop.Failure";

    fn code(&self) -> Code {
        self.code.into()
    }
}

#[gorums::service(package = "interop")]
trait Tests {
    async fn nothing(&self) -> Result<(), Status> {
        Ok(())
    }

    #[quorumcall]
    async fn unary(
        &self,
        ctx: &ServerContext,
        payload: Payload,
        replies: Vec<Shape>,
    ) -> Result<Payload, Status> {
        receive(ctx, &payload)?;
        Ok(reply(ctx, &replies[0]))
    }

    #[rpc(stream)]
    async fn download(
        &self,
        ctx: &ServerContext,
        payload: Payload,
        replies: Vec<Shape>,
        mut updates: Updates<Payload>,
    ) -> Result<(), Status> {
        receive(ctx, &payload)?;
        for shape in &replies {
            updates.send(reply(ctx, shape)).await?;
        }
        Ok(())
    }

    #[rpc(upload)]
    async fn upload(&self, ctx: &ServerContext, mut chunks: Requests<Payload>) -> Result<u32, Status> {
        let mut size = 0;
        while let Some(chunk) = chunks.message().await? {
            receive(ctx, &chunk)?;
            size += chunk.body.len() as u32;
        }
        Ok(size)
    }

    #[multicast]
    async fn notify(&self, payload: Payload) {
        assert_eq!(payload.body, "x");
    }

    async fn fail(&self, failure: Failure) -> Result<(), Failure> {
        Err(failure)
    }

    #[rpc(stream)]
    async fn hang(&self, ctx: &ServerContext, mut updates: Updates<Payload>) -> Result<(), Status> {
        updates.send(Payload::default()).await?;
        ctx.cancelled().await;
        Ok(())
    }
}

impl Tests for () {}

/// Checks that the request is compressed if expected, and echoes its metadata.
fn receive(ctx: &ServerContext, payload: &Payload) -> Result<(), Status> {
    let grpc = ctx.grpc().unwrap();
    if payload.expect_compressed && !grpc.is_request_compressed() {
        return Err(Status::invalid_argument("the request is not compressed"));
    }

    let only = |wanted: &str| {
        let entries = ctx.metadata().as_ref().iter().filter(|(key, _)| *key == wanted);
        MetadataMap::from_headers(entries.map(|(key, value)| (key.clone(), value.clone())).collect())
    };
    grpc.add_headers(only("echo-header"))?;
    grpc.add_trailers(only("echo-trailer-bin"))
}

fn reply(ctx: &ServerContext, shape: &Shape) -> Payload {
    ctx.grpc().unwrap().compress_replies(shape.compressed);
    Payload { body: vec![0; shape.size as usize].into(), expect_compressed: false }
}

async fn serve(directory: &Path, is_like_tonic: bool) -> (String, ServerHandle) {
    let descriptors = std::fs::read(directory.join("descriptors.bin")).unwrap();
    let server = Server::builder().add_service(TestsServer::new(()));
    let server = if is_like_tonic { server.plain_grpc_like_tonic() } else { server.plain_grpc(true) };
    let server = server.reflection(&[&descriptors]).unwrap().bind("127.0.0.1:0").await.unwrap();

    let address = server.local_addr().to_string();
    let handle = server.handle();
    tokio::spawn(server.serve());
    (address, handle)
}

#[tokio::test]
#[ignore = "needs Python with grpcio"]
async fn interop_cases_pass_with_grpcio_stubs() {
    let directory = scripts("python-interop").await;
    for is_like_tonic in [false, true] {
        let (address, server) = serve(&directory, is_like_tonic).await;

        let mut command = Command::new(python());
        command.arg(directory.join("interop.py")).args([address, is_like_tonic.to_string()]);
        let running = command.kill_on_drop(true).output();
        let output = timeout(TIMEOUT, running).await.unwrap().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let idle = async {
            while server.stats() != gorums::ServerStats::default() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, idle).await.expect("a cancelled handler is still running");
    }
}

#[tokio::test]
#[ignore = "needs grpcurl, and Python with grpcio"]
async fn grpcurl_calls_every_kind_of_method_through_reflection() {
    let directory = scripts("grpcurl").await;
    let (address, _server) = serve(&directory, true).await;

    for (method, requests, expected) in [
        ("Unary", r#"{"replies": [{"size": 3}]}"#, r#"{"body":"AAAA"}"#),
        (
            "Download",
            r#"{"replies": [{"size": 1, "compressed": true}, {"size": 2}]}"#,
            r#"{"body":"AA=="}{"body":"AAA="}"#,
        ),
        ("Upload", r#"{"body": "AAAA"} {"body": "AA=="}"#, r#"{"size":4}"#),
        ("Notify", r#"{"body": "eA=="}"#, "{}"),
        ("Fail", r#"{"code": 9, "text": "no"}"#, r#"interop.Failure","code":9,"text":"no"}"#),
    ] {
        let arguments = ["-plaintext", "-d", requests, &address, &format!("interop.Tests/{method}")];
        let output = Command::new("grpcurl").args(arguments).output().await.expect("install grpcurl");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();

        assert!(printed.replace(char::is_whitespace, "").contains(expected), "{method}: {printed}");
        assert_eq!(output.status.success(), method != "Fail", "{method}: {printed}");
    }
}
