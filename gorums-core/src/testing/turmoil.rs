//! Runs nodes on [turmoil](https://docs.rs/turmoil)'s simulated network. Requires the `turmoil` feature.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use ::turmoil::ToSocketAddrs;
use ::turmoil::net::{TcpListener, TcpStream};
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt, unfold};

use crate::server::Incoming;
use crate::transport::{BoxedIo, Connector};

/// Connects over turmoil's simulated network. Addresses are `host:port`, using the simulation's host names.
///
/// turmoil can drop messages, delay them and crash hosts. Runs use simulated time, so they are fast, and can
/// be reproduced from a seed.
///
/// To reproduce a run exactly, also seed each configuration's back-off with
/// [`jitter_seed`](crate::ConfigurationBuilder::jitter_seed).
///
/// # Panics
///
/// Panics if used outside a simulation.
///
/// # Examples
///
/// ```
/// # use gorums::{Methods, Service};
/// # struct Storage;
/// # impl Service for Storage { const NAME: &'static str = "Storage"; fn register(self, _: &mut Methods) {} }
/// use gorums::testing::{TurmoilConnector, TurmoilIncoming};
/// use gorums::{Configuration, Server};
///
/// let mut simulation = turmoil::Builder::new().rng_seed(7).build();
/// for node in ["node1", "node2", "node3"] {
///     simulation.host(node, || async {
///         let incoming = TurmoilIncoming::bind("0.0.0.0:9000").await?;
///         Server::builder().add_service(Storage).serve_with_incoming(incoming).await?;
///         Ok(())
///     });
/// }
/// simulation.client("client", async {
///     let nodes = ["node1:9000", "node2:9000", "node3:9000"];
///     let configuration =
///         Configuration::builder().nodes(nodes).connector(TurmoilConnector).jitter_seed(7).connect().await?;
///     turmoil::partition("client", "node2");
///     // .. calls
///     # configuration.close().await;
///     Ok(())
/// });
/// simulation.run().unwrap();
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct TurmoilConnector;

impl Connector for TurmoilConnector {
    fn connect(&self, address: Arc<str>) -> BoxFuture<'static, io::Result<BoxedIo>> {
        Box::pin(async move {
            let stream = TcpStream::connect(&*address).await?;
            Ok(Box::new(stream) as BoxedIo)
        })
    }
}

/// Incoming connections to a host in a turmoil simulation, for use with
/// [`with_incoming`](crate::ServerBuilder::with_incoming). See [`TurmoilConnector`] for an example.
pub struct TurmoilIncoming {
    connections: BoxStream<'static, io::Result<TcpStream>>,
}

impl TurmoilIncoming {
    /// Listens on an address of the current simulated host, such as `0.0.0.0:9000`.
    ///
    /// # Panics
    ///
    /// Panics if called outside a simulation, or if the IP version differs from the simulation's.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Ok(Self::new(TcpListener::bind(address).await?))
    }

    /// Accepts connections from a listener.
    pub fn new(listener: TcpListener) -> Self {
        let connections = unfold(listener, |listener| async move {
            let accepted = listener.accept().await.map(|(stream, _)| stream);
            Some((accepted, listener))
        });
        Self { connections: connections.boxed() }
    }
}

impl Stream for TurmoilIncoming {
    type Item = io::Result<TcpStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.connections.poll_next_unpin(cx)
    }
}

impl_debug! { TurmoilIncoming }

impl From<TcpStream> for Incoming {
    fn from(stream: TcpStream) -> Self {
        let address = stream.peer_addr().ok();
        Self::new(stream, address)
    }
}
