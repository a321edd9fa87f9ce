//! Plain gRPC calls with tonic's client, over any test network.

use std::sync::Arc;

use futures_util::{Stream, TryStreamExt, stream};
use gorums_core::{Connector, Status};
use hyper_util::rt::TokioIo;
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// Creates a channel that opens its own connection to `address` on first use.
pub fn channel(network: impl Connector, address: &str) -> Channel {
    let address = Arc::<str>::from(address);
    let connector = tower::service_fn(move |_uri| {
        let connecting = network.connect(address.clone());
        async { connecting.await.map(TokioIo::new) }
    });

    Endpoint::from_static("http://node.test").connect_with_connector_lazy(connector)
}

/// Starts a call, and returns its stream of replies.
///
/// This works for unary and streaming methods alike: on the wire, they differ only in the number of messages.
pub async fn open<T: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: Request<impl Stream<Item = T> + Send + 'static>,
) -> Result<Streaming<T>, Status> {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;

    let response = client.streaming(request, path.parse().unwrap(), ProstCodec::default()).await?;
    Ok(response.into_inner())
}

/// Sends the request's messages in one call, and returns all replies.
pub async fn call<T: Message + Default + 'static>(
    channel: &Channel,
    path: &str,
    request: Request<Vec<T>>,
) -> Result<Vec<T>, Status> {
    let replies = open(channel, path, request.map(stream::iter)).await?;
    replies.try_collect().await
}
