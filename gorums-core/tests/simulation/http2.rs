//! A hyper HTTP/2 server that either hosts a mounted node or acts as a proxy.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use gorums::testing::sim::{self, Host};
use gorums::{BoxedIo, Connector, MountedServer};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::Notify;
use tonic::body::Body;
use tower_service::Service;

use crate::resets::ResetFilter;

/// The connection window that the guide recommends. By default, the streams for all order keys would share a
/// 1 MiB window.
const CONNECTION_WINDOW: u32 = 16 << 20;

#[derive(Clone)]
pub struct Http2 {
    pub keepalive: (Duration, Duration),
    /// Notify this to send GOAWAY on all open connections.
    pub go_away: Arc<Notify>,
}

impl Http2 {
    pub async fn host(self, host: &Host, mounted: MountedServer) -> sim::Result {
        let mut listener = host.listen();
        while let Some(connection) = listener.next().await {
            let mounted = mounted.clone();
            let respond = move |request| mounted.clone().call(request).map(|Ok(response)| response);
            tokio::spawn(self.clone().serve(connection?.into_io(), respond));
        }
        Ok(())
    }

    /// Runs a proxy that opens a separate connection to `node` for each client connection, and closes the two
    /// together.
    pub async fn proxy(self, host: &Host, node: &str) -> sim::Result {
        let mut listener = host.listen();
        while let Some(connection) = listener.next().await {
            let this = self.clone();
            let client = connection?.into_io();
            let dialling = host.connect(node.into());

            tokio::spawn(async move {
                let Ok(Ok(backend)) = tokio::time::timeout(this.keepalive.1, dialling).await else { return };

                let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
                builder.timer(TokioTimer::new()).initial_connection_window_size(CONNECTION_WINDOW);
                builder.keep_alive_interval(this.keepalive.0).keep_alive_timeout(this.keepalive.1);
                // See the `resets` module.
                builder.reset_stream_duration(Duration::MAX).max_concurrent_reset_streams(usize::MAX);
                let handshake = builder.keep_alive_while_idle(true).handshake(TokioIo::new(backend));
                let Ok((sender, backend)) = handshake.await else { return };
                tokio::spawn(backend);

                let broken = Arc::new(Notify::new());
                let breaks = broken.clone();
                let respond = move |request| forward(sender.clone(), request, breaks.clone());
                tokio::select! {
                    biased;
                    () = broken.notified() => {}
                    () = this.serve(client, respond) => {}
                }
            });
        }
        Ok(())
    }

    async fn serve<F>(self, connection: BoxedIo, respond: impl Fn(Request<Incoming>) -> F + Send + 'static)
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).initial_connection_window_size(CONNECTION_WINDOW);
        builder.keep_alive_interval(self.keepalive.0).keep_alive_timeout(self.keepalive.1);
        // Omit the date header, because the real date would make the header length vary between runs.
        builder.auto_date_header(false);

        let service = service_fn(move |request| respond(request).map(Ok::<_, Infallible>));
        let mut connection = pin!(builder.serve_connection(TokioIo::new(ResetFilter(connection)), service));
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = self.go_away.notified() => connection.as_mut().graceful_shutdown(),
        }

        sim::reached("a GOAWAY was sent");
        let _ = connection.await;
    }
}

async fn forward(
    mut backend: SendRequest<Incoming>,
    request: Request<Incoming>,
    broken: Arc<Notify>,
) -> Response<Body> {
    if let Ok(response) = backend.send_request(request).await {
        return response.map(Body::new);
    }
    if backend.is_closed() {
        broken.notify_one();
    }
    Response::builder().status(503).body(Body::empty()).unwrap()
}
