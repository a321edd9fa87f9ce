//! Mounts a gorums server as a route in an axum application, so that the two share a port.
//!
//! The code needs gorums' `mount` feature, and axum 0.8 with its `http2` feature.

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::serve::ListenerExt;
use gorums::{MountedServer, ServerBuilder};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::sleep;

/// How long axum's own requests may take to finish. Without a limit, a client that keeps its socket open but
/// sends nothing would keep axum waiting forever.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Serves `app` and `server` until `signal` resolves, and then shuts both down.
pub async fn serve(
    listener: TcpListener,
    app: Router,
    server: ServerBuilder,
    signal: impl Future<Output = ()>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mounted = server.mount()?;
    let node = mounted.handle();
    let app = app.route_service(MountedServer::PATH, mounted);

    // With Nagle's algorithm, small replies would be delayed by 40 ms.
    let listener = listener.tap_io(|tcp| drop(tcp.set_nodelay(true)));
    let (stop_host, host_signal) = oneshot::channel();
    let host = axum::serve(listener, app).with_graceful_shutdown(async { _ = host_signal.await });

    let shutdown = async {
        signal.await;

        // Shut gorums down first, because axum waits for each client's stream, which may stay open forever.
        node.shutdown().await;
        _ = stop_host.send(());
        sleep(GRACE_PERIOD).await;
    };
    tokio::select! {
        result = host => result?,
        () = shutdown => tracing::warn!("some clients have not closed their connections"),
    }
    Ok(())
}
