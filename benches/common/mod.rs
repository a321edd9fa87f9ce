//! Shared benchmark helpers: an echo service, and nodes that serve it.
#![allow(dead_code)]

use bytes::Bytes;
use gorums::testing::Network;
use gorums::{Configuration, ConfigurationBuilder, Server, ServerBuilder, ServerContext, Status, Updates};
use tokio::runtime::{Builder, Runtime};

/// The request and reply message of every method.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Payload {
    /// Arbitrary bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
}

impl Payload {
    /// Creates a payload of `len` bytes.
    pub(crate) fn of(len: usize) -> Self {
        Self { data: vec![7; len].into() }
    }
}

/// A service that echoes its requests.
#[gorums::service(package = "bench")]
pub(crate) trait Echo {
    /// Echoes the request of a single-node call.
    async fn repeat(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status>;

    /// Echoes the request of a quorum call.
    #[quorumcall]
    async fn echo(&self, ctx: &ServerContext, request: Payload) -> Result<Payload, Status>;

    /// Echoes the request ten times.
    #[quorumcall(stream)]
    async fn echoes(
        &self,
        ctx: &ServerContext,
        request: Payload,
        out: Updates<Payload>,
    ) -> Result<(), Status>;

    /// Discards the request.
    #[multicast]
    async fn note(&self, ctx: &ServerContext, request: Payload);
}

#[derive(Clone)]
struct Echoes;

impl Echo for Echoes {
    async fn repeat(&self, _: &ServerContext, request: Payload) -> Result<Payload, Status> {
        Ok(request)
    }

    async fn echo(&self, _: &ServerContext, request: Payload) -> Result<Payload, Status> {
        Ok(request)
    }

    async fn echoes(
        &self,
        _: &ServerContext,
        request: Payload,
        mut out: Updates<Payload>,
    ) -> Result<(), Status> {
        for _ in 0..10 {
            out.send(request.clone()).await?;
        }
        Ok(())
    }

    async fn note(&self, _: &ServerContext, _: Payload) {}
}

/// Returns a builder for a server that offers the echo service.
pub(crate) fn server() -> ServerBuilder {
    Server::builder().add_service(EchoServer::new(Echoes))
}

/// Creates a runtime with one worker thread per core.
pub(crate) fn runtime() -> Runtime {
    Runtime::new().expect("the runtime should start")
}

/// Creates a single-threaded runtime.
pub(crate) fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("the runtime should start")
}

/// Starts `size` servers in this process on loopback TCP, and returns their addresses.
pub(crate) async fn serve(size: usize) -> Vec<String> {
    let mut addresses = Vec::new();
    for _ in 0..size {
        let server = server().bind("127.0.0.1:0").await.expect("the server should bind");
        addresses.push(server.local_addr().to_string());
        tokio::spawn(server.serve());
    }
    addresses
}

/// Starts `size` servers, and connects to them over loopback TCP.
pub(crate) async fn remote(size: usize) -> Configuration {
    remote_with(size, |builder| builder).await
}

/// Like [`remote`], but applies `options` to the configuration's builder.
pub(crate) async fn remote_with(
    size: usize,
    options: impl FnOnce(ConfigurationBuilder) -> ConfigurationBuilder,
) -> Configuration {
    let builder = Configuration::builder().nodes(serve(size).await);
    options(builder).connect().await.expect("the servers should be up")
}

/// Starts `size` servers on an in-memory network, and connects to them.
pub(crate) async fn in_memory(size: usize) -> Configuration {
    let network = Network::new();
    let addresses: Vec<_> = (1..=size).map(|number| format!("node{number}:1")).collect();
    for address in &addresses {
        tokio::spawn(server().serve_with_incoming(network.listen(address)));
    }

    Configuration::builder()
        .connector(network)
        .nodes(addresses)
        .connect()
        .await
        .expect("the servers should be up")
}

/// Returns a configuration that contains only the local node.
pub(crate) fn local() -> Configuration {
    Configuration::builder()
        .local_node(1, EchoServer::new(Echoes))
        .connect_lazy()
        .expect("the configuration should be valid")
}
