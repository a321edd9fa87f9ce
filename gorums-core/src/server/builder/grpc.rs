//! The settings of a server for ordinary gRPC clients.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower_service::Service;

use super::ServerBuilder;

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
    /// # use gorums::{Server, ServerBuilder};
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
        self.grpc.add(service);
        self
    }

    /// Sets whether ordinary gRPC clients can call the gorums services of this server; they cannot by default.
    /// This keeps the timers and limits that suit gorums peers. Most servers want [`plain_grpc_like_tonic`](Self::plain_grpc_like_tonic).
    ///
    /// The method `storage.Storage.Read` then answers at `/storage.Storage/Read`, if its messages are protobuf. Such a call passes the
    /// same [hooks](Self::on_connect), interceptors and limits as any other, but **has no order** with other calls. A one-way method
    /// sends an empty reply when its handler has returned.
    ///
    /// A [gRPC service](Self::add_grpc_service) of the same name takes precedence. Services in the package `gorums` are never
    /// offered. For a mounted server, also add a `MountedServer::plain_service` to the host for each service.
    ///
    /// # Limits and failures
    ///
    /// These rules also hold with `plain_grpc_like_tonic`:
    ///
    /// - A request or a reply over its limit, [`max_message_size`](Self::max_message_size), fails as `RESOURCE_EXHAUSTED`.
    /// - A request's data counts towards [`max_peer_memory`](Self::max_peer_memory) only after gorums has read it from the call's HTTP/2
    ///   stream. Until then, only HTTP/2's flow control limits that data.
    /// - The server does not cut off a large reply on a slow link, as long as the reply's data still flows.
    /// - A refused or cancelled call does not affect the other calls of its connection.
    /// - A status never follows half a reply. If a deadline ends a call within a reply, the server completes that reply if the client
    ///   takes it within 2 s, and otherwise resets the stream. A mounted server leaves the writing of replies to its host.
    ///
    /// # Example
    ///
    /// ```
    /// # async fn run(storage: impl gorums::Service) -> Result<(), gorums::ServerError> {
    /// gorums::Server::builder().add_service(storage).plain_grpc(true).serve("0.0.0.0:8080").await
    /// # }
    /// ```
    #[must_use]
    pub fn plain_grpc(mut self, enabled: bool) -> Self {
        self.grpc.plain = enabled.then(Arc::default);
        self
    }

    /// Turns on [`plain_grpc`](Self::plain_grpc), and treats ordinary gRPC clients as a tonic server does. For them, and not for
    /// gorums clients:
    ///
    /// - A connection stays open while its client is idle or busy with other work, and may have 65,536 calls.
    /// - A reply may have up to 2 GiB, and a handler's headers, trailers and status may have any size.
    /// - A stream of replies lasts until its [`Updates`](crate::Updates) is dropped, so a handler may pass that to a task and return.
    /// - A deadline ends a call only until its response begins. A streaming handler has no deadline.
    /// - A handler is [dropped](Self::drop_abandoned_handlers) when its client gives up, so it may stop at any `await`. One-way handlers
    ///   run on.
    /// - A shutdown lets calls and streams go on for 30 s.
    ///
    /// What you set with [`idle_timeout`](Self::idle_timeout), [`keepalive`](Self::keepalive), [`max_streams`](Self::max_streams),
    /// [`max_concurrent_requests`](Self::max_concurrent_requests), [`max_message_size`](Self::max_message_size),
    /// [`drop_abandoned_handlers`](Self::drop_abandoned_handlers) or [`drain_timeout`](Self::drain_timeout) wins, before or after this
    /// call. Set limits if you do not trust your clients: each can now hold connections and memory for as long as it likes.
    ///
    /// A proxy may carry gorums clients and gRPC clients over the same connection. Once a gorums client has used that connection, it gets
    /// the strict rules for idle time, pings and shutdown. The other rules for its gRPC calls stay as they are.
    ///
    /// ```
    /// # async fn run(storage: impl gorums::Service) -> Result<(), gorums::ServerError> {
    /// gorums::Server::builder().add_service(storage).plain_grpc_like_tonic().serve("0.0.0.0:8080").await
    /// # }
    /// ```
    #[must_use]
    pub fn plain_grpc_like_tonic(mut self) -> Self {
        self.options.is_like_tonic = true;
        self.plain_grpc(true)
    }

    /// Offers the standard gRPC service `grpc.health.v1.Health`. It reports what `health` says about this
    /// server, its services and its [gRPC services](Self::add_grpc_service).
    ///
    /// When the server shuts down, clients that watch a service with the method `Watch` learn that it is not
    /// serving, and their calls end. They do not delay the shutdown.
    ///
    /// ```no_run
    /// # async fn run(storage: impl gorums::codegen::Service) -> Result<(), gorums::ServerError> {
    /// use gorums::{Health, Server};
    ///
    /// Server::builder().add_service(storage).health(&Health::new()).serve("0.0.0.0:8080").await
    /// # }
    /// ```
    #[cfg(feature = "health")]
    #[must_use]
    pub fn health(mut self, health: &crate::Health) -> Self {
        self.grpc.health = Some(health.clone());
        self
    }

    /// Offers the standard gRPC service for reflection, `grpc.reflection.v1` and `v1alpha`, for tools such as
    /// grpcurl.
    ///
    /// It shows the node stream, the [health](Self::health) service if it is offered, and the services and messages in
    /// these encoded `FileDescriptorSet`s. `gorums_gen` writes such a set with `file_descriptor_set_path`. protoc,
    /// prost and tonic can write one, too.
    ///
    /// Tools can call the gorums services among them only with [`plain_grpc`](Self::plain_grpc). A service from a trait has no
    /// descriptors until you describe it in a `.proto` file; the server warns of each service that it cannot show.
    ///
    /// # Errors
    ///
    /// [`ServerError::BadDescriptors`](crate::ServerError::BadDescriptors) if a set is not an encoded `FileDescriptorSet`.
    ///
    /// ```
    /// # fn main() -> Result<(), gorums::ServerError> {
    /// use gorums::Server;
    ///
    /// # const STORAGE: &[u8] = &[];
    /// // const STORAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/storage.bin"));
    /// let server = Server::builder().reflection(&[STORAGE])?;
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "reflection")]
    pub fn reflection(mut self, file_descriptor_sets: &[&[u8]]) -> Result<Self, crate::ServerError> {
        self.grpc.add_descriptors(file_descriptor_sets)?;
        Ok(self)
    }
}
