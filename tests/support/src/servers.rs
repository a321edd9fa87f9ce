//! Starts servers and clusters.

use std::io;
use std::net::SocketAddr;

use futures_util::{FutureExt, Stream, TryStreamExt};
use gorums_core::testing::{Cluster, Listener, Network};
use gorums_core::{Configuration, NodeId, Server, ServerBuilder, ServerHandle, Service};
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::task::JoinHandle;

use crate::open_files::raise_open_file_limit;
use crate::units::KIB;

/// Creates the server for each node of a cluster.
///
/// It is boxed so that the cluster's generic startup code is compiled only once.
pub type Servers = Box<dyn Fn(NodeId) -> ServerBuilder + Send + Sync>;

/// Like `tokio::spawn`, but boxes the future, so that Tokio's large task code is compiled once per output
/// type instead of once per future.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

/// Runs a server on a free loopback port.
pub async fn spawn_tcp(server: ServerBuilder) -> (SocketAddr, ServerHandle) {
    raise_open_file_limit();

    let server = server.bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr();
    let handle = server.handle();
    spawn(server.serve());

    (address, handle)
}

/// Runs a server at `address` on an in-memory network.
pub fn spawn_at(server: ServerBuilder, network: &Network, address: &str) -> ServerHandle {
    let server = server.with_incoming(network.listen(address));
    let handle = server.handle();
    spawn(server.serve());

    handle
}

/// Starts an in-memory cluster with one node per service.
pub async fn cluster_of(services: &[impl Service + Clone + Send + Sync + 'static]) -> Cluster {
    Cluster::in_memory(services.len() as u32, servers(Server::builder, services)).await
}

/// Assigns the first service to node 1, the second to node 2, and so on. A node gets a new clone of its
/// service each time it starts.
pub fn servers(
    builder: impl Fn() -> ServerBuilder + Send + Sync + 'static,
    services: &[impl Service + Clone + Send + Sync + 'static],
) -> Servers {
    raise_open_file_limit();

    let services = services.to_vec();
    Box::new(move |id| {
        let index = id.get() as usize - 1;
        builder().add_service(services[index].clone())
    })
}

/// Creates a configuration with default options, and waits until it is connected to all nodes.
pub async fn connect(cluster: &mut Cluster) -> Configuration {
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    configuration
}

/// Adapts an in-memory listener for tonic's server, which accepts only the stream types that it knows.
pub fn for_tonic(listener: Listener) -> impl Stream<Item = io::Result<DuplexStream>> {
    listener.map_ok(|connection| {
        let (server_end, mut relay_end) = duplex(64 * KIB);
        spawn(async move { copy_bidirectional(&mut connection.into_io(), &mut relay_end).await });
        server_end
    })
}
