//! Adds a gRPC service to a server that is being built.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower_service::Service;

use crate::server::ServerBuilder;

impl ServerBuilder {
    /// Offers an ordinary gRPC service, such as a server that tonic has generated, on the same port and the
    /// same connections as the node stream. If a service is added twice, the last one counts.
    ///
    /// Each call runs in a task of its own, and does not delay calls over a node stream; its handlers have no
    /// turns. These apply to gRPC services too:
    ///
    /// - TLS, and the [connect hooks](Self::on_connect), which are called for each call;
    /// - the limits for [streams](Self::max_streams) of a connection, [connections](Self::max_connections) and
    ///   [metadata](Self::max_metadata_size).
    ///
    /// Set the longest message and interceptors on the service itself: interceptors of this builder are for
    /// gorums services. A handler finds its caller in [`GrpcPeer`](crate::GrpcPeer). tonic's `remote_addr()` works too, but
    /// its `local_addr()` and `peer_certs()` do not.
    ///
    /// A call ends at its deadline (the header `grpc-timeout`), when its client cancels it or is gone, and
    /// when the server has shut down. A handler that still waits is then dropped, and the body of the request
    /// ends for any task that still reads it.
    ///
    /// ```
    /// # use gorums_core::{Server, ServerBuilder};
    /// # use tonic_health::server::health_reporter;
    /// let (_, any_service) = health_reporter();
    /// let server = Server::builder().add_grpc_service(any_service);
    /// # let _: ServerBuilder = server;
    /// ```
    #[must_use]
    pub fn add_grpc_service<S, B>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
        S: NamedService + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let call = move |request| -> BoxFuture<'static, Response<Body>> {
            let mut service = service.clone();
            Box::pin(async move {
                let answered = async {
                    poll_fn(|cx| service.poll_ready(cx)).await?;
                    service.call(request).await
                };
                match answered.await {
                    Ok(response) => response.map(Body::new),
                    Err(never) => match never {},
                }
            })
        };
        self.grpc.table.insert(S::NAME, Arc::new(call));
        self
    }
}
