//! What a server has open, as gauges, and whom it has refused, as counters.
#![expect(clippy::cast_precision_loss, reason = "gauges are floats")]

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crate::observe::metrics::Ticks;
use crate::observe::metrics::facade::counter;
use crate::observe::metrics::gauges::Gauges;
use crate::server::handle::ServerHandle;

/// The gauges of a running server. Dropping them, however the server ends, sets them to 0.
pub(crate) struct ServerMetrics {
    gauges: Arc<Gauges>,
    name: String,
    every: Duration,
}

impl ServerMetrics {
    pub(crate) fn new(name: &str, every: Duration) -> Self {
        Self { gauges: Gauges::of(vec![("server", name.to_owned().into())]), name: name.to_owned(), every }
    }

    /// Publishes at the interval, for as long as it is polled.
    pub(crate) async fn publish(&self, server: &ServerHandle) -> Infallible {
        let mut ticks = Ticks::new(self.every);
        let counters = Counters { name: &self.name, server };
        loop {
            ticks.tick().await;
            self.publish_now(server);
            counters.publish();
        }
    }

    fn publish_now(&self, server: &ServerHandle) {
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
}

/// The counters of a running server. Dropping them publishes the last counts.
struct Counters<'a> {
    name: &'a str,
    server: &'a ServerHandle,
}

impl Counters<'_> {
    fn publish(&self) {
        let shared = &self.server.shared;
        let counts = shared.pool.options().access.take_counts();
        for (metric, count) in [
            ("gorums_server_bans_total", counts.bans),
            ("gorums_server_refused_connections_total", shared.refusals.take_count()),
            ("gorums_server_refused_requests_total", counts.refused_requests),
        ] {
            counter!(metric, "server" => self.name.to_owned()).increment(count);
        }
    }
}

impl Drop for Counters<'_> {
    fn drop(&mut self) {
        self.publish();
    }
}
