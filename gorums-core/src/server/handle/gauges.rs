//! Publishes server metrics: gauges for resources in use, and counters for bans and rejections.
#![expect(clippy::cast_precision_loss, reason = "gauges are floats")]

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use metrics::counter;

use crate::observe::metrics::PublishTimer;
use crate::observe::metrics::gauges::Gauges;
use crate::server::handle::ServerHandle;

/// Creates the gauges for the server with this name. They are reset to 0 when dropped, regardless of how the
/// server stops.
pub(crate) fn for_server(name: &str) -> Arc<Gauges> {
    Gauges::of(vec![("server", name.into())])
}

/// Publishes the server's metrics periodically, until the future is dropped.
pub(crate) async fn publish(gauges: &Gauges, server: ServerHandle, every: Duration) -> Infallible {
    let mut ticks = PublishTimer::new(every);
    let publisher = Publisher { gauges, server };
    loop {
        ticks.tick().await;
        publisher.set_gauges();
        publisher.add_counts();
    }
}

/// Publishes a server's metrics, and flushes the counters when dropped.
struct Publisher<'a> {
    gauges: &'a Gauges,
    server: ServerHandle,
}

impl Publisher<'_> {
    fn set_gauges(&self) {
        let server = &self.server;
        let stats = server.stats();
        for (metric, value) in [
            ("gorums_server_connections", stats.connections),
            ("gorums_server_streams", stats.streams),
            ("gorums_server_grpc_calls", stats.grpc_calls),
            ("gorums_server_handlers", stats.handlers),
            ("gorums_server_detached", stats.detached),
            ("gorums_server_callback_pending_calls", stats.calls),
            ("gorums_server_peers", server.peers().len()),
            ("gorums_server_clients", server.clients().len()),
            ("gorums_server_named_clients", stats.named_clients),
            ("gorums_server_banned_peers", server.shared.pool.options().access.banned_peers()),
        ] {
            self.gauges.set(metric, value as f64);
        }
    }

    fn add_counts(&self) {
        let shared = &self.server.shared;
        let counts = shared.pool.options().access.take_counts();
        for (metric, count) in [
            ("gorums_server_bans_total", counts.bans),
            ("gorums_server_refused_connections_total", shared.refusals.take_count()),
            ("gorums_server_refused_requests_total", counts.refused_requests),
        ] {
            counter!(metric, self.gauges.labels()).increment(count);
        }
    }
}

impl Drop for Publisher<'_> {
    fn drop(&mut self) {
        self.add_counts();
    }
}
