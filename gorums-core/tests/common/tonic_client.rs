//! Plain gRPC calls by tonic's client, over any network of the tests.

use futures_util::{Stream, TryStreamExt};
use gorums_core::{Connector, Status};
use hyper_util::rt::TokioIo;
use prost::Message;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// A channel with a connection of its own.
pub(crate) fn channel(network: impl Connector, address: &str) -> Channel {
    let address: std::sync::Arc<str> = address.into();
    let connector = tower::service_fn(move |_| {
        let connecting = network.connect(address.clone());
        async { connecting.await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://node.test").connect_with_connector_lazy(connector)
}

/// Starts a call of any kind: on the wire, they differ only in the numbers of their messages.
pub(crate) async fn open<T: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: Request<impl Stream<Item = T> + Send + 'static>,
) -> Result<Streaming<T>, Status> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    Ok(client.streaming(request, path.parse().unwrap(), ProstCodec::default()).await?.into_inner())
}

/// Sends these messages, and returns all replies.
pub(crate) async fn call<T: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: Request<Vec<T>>,
) -> Result<Vec<T>, Status> {
    open(channel, path, request.map(futures_util::stream::iter)).await?.try_collect().await
}
