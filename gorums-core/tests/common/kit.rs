//! Units, servers and small services that many tests need.
#![allow(dead_code, unreachable_pub, reason = "each test program uses a part")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, TryStreamExt};
use gorums_core::testing::{Cluster, Listener, Network};
use gorums_core::{
    Configuration, Method, Methods, NodeId, Server, ServerBuilder, ServerContext, ServerHandle, Service,
    Status,
};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::task::JoinHandle;

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);
pub const HOUR: Duration = Duration::from_secs(60 * 60);
pub const KIB: usize = 1 << 10;
pub const MIB: usize = 1 << 20;

/// Spawns a task. Unlike `tokio::spawn`, this compiles Tokio's large task code once for each output, not for each future.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

/// Runs a server on a free port of the loopback address.
pub async fn spawn_tcp(server: ServerBuilder) -> (SocketAddr, ServerHandle) {
    let server = server.bind("127.0.0.1:0").await.unwrap();
    let running = (server.local_addr(), server.handle());
    spawn(server.serve());
    running
}

/// Runs a server at an address of a network in memory.
pub fn spawn_at(server: ServerBuilder, network: &Network, address: &str) -> ServerHandle {
    let server = server.with_incoming(network.listen(address));
    let handle = server.handle();
    spawn(server.serve());
    handle
}

/// Relays the connections of a listener, because tonic's server takes only byte streams that it knows.
pub fn for_tonic(listener: Listener) -> impl Stream<Item = std::io::Result<DuplexStream>> {
    listener.map_ok(|connection| {
        let (near, mut far) = duplex(64 * KIB);
        spawn(async move { copy_bidirectional(&mut connection.into_io(), &mut far).await });
        near
    })
}

/// Starts a cluster in memory with one node for each service.
pub async fn cluster_of(services: &[impl Service + Clone + Send + Sync + 'static]) -> Cluster {
    Cluster::in_memory(services.len() as u32, servers(Server::builder, services)).await
}

/// Builds the server of each node of a cluster. The box lets all tests share one compiled copy of the cluster's start.
pub type Servers = Box<dyn Fn(NodeId) -> ServerBuilder + Send + Sync>;

/// Node 1 offers a clone of the first service, and so on, also after a restart.
pub fn servers(
    builder: impl Fn() -> ServerBuilder + Send + Sync + 'static,
    services: &[impl Service + Clone + Send + Sync + 'static],
) -> Servers {
    let services = services.to_vec();
    Box::new(move |id| builder().add_service(services[id.get() as usize - 1].clone()))
}

/// Creates a configuration with the default options, and waits until it is connected to all nodes.
pub async fn connect(cluster: &mut Cluster) -> Configuration {
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    configuration
}

/// The service of [`service_fn`]. Clones share the state that the closure has captured.
#[derive(Clone)]
pub struct ServiceFn(Arc<dyn Fn(&mut Methods) + Send + Sync>);

impl Service for ServiceFn {
    const NAME: &'static str = "test.Test";

    fn register(self, methods: &mut Methods) {
        self.0(methods);
    }
}

/// A service whose handlers a closure adds.
pub fn service_fn(register: impl Fn(&mut Methods) + Send + Sync + 'static) -> ServiceFn {
    ServiceFn(Arc::new(register))
}

/// A service of one method that has a reply. Its handler gets `state`.
pub fn answering<S: Send + Sync + 'static, Req: Send + 'static, Resp: Send + 'static, Fut>(
    method: &'static Method<Req, Resp>,
    state: S,
    handler: impl Fn(Arc<S>, ServerContext, Req) -> Fut + Send + Sync + 'static,
) -> ServiceFn
where
    Fut: Future<Output = Result<Resp, Status>> + Send + 'static,
{
    let state = Arc::new(state);
    answering_boxed(method, Box::new(move |ctx, request| Box::pin(handler(state.clone(), ctx, request))))
}

/// With the boxes, the code that registers and runs a handler is compiled once for each pair of message types.
type Handler<Req, Resp> =
    Box<dyn Fn(ServerContext, Req) -> BoxFuture<'static, Result<Resp, Status>> + Send + Sync>;

fn answering_boxed<Req: Send + 'static, Resp: Send + 'static>(
    method: &'static Method<Req, Resp>,
    handler: Handler<Req, Resp>,
) -> ServiceFn {
    let handler = Arc::new(handler);
    service_fn(move |methods| {
        methods.two_way(method, &handler, |handler, ctx, request| handler(ctx, request));
    })
}
