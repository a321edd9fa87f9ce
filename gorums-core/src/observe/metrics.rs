//! Metrics for calls, nodes, handlers and servers, recorded through the `metrics` crate.
//!
//! Call events are recorded as they happen, using handles that are looked up once per method. A task
//! periodically publishes the counters that queues and connections already maintain.

pub(crate) mod gauges;

use std::sync::Once;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use metrics::Unit::{Bytes, Seconds};
use metrics::{describe_counter, describe_gauge, describe_histogram};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

/// Histograms record one in this many durations.
static ONE_IN: AtomicU32 = AtomicU32::new(1);

/// Makes gorums histograms record a random sample of one in `n` durations. By default, all are recorded.
///
/// Histograms account for most of the cost of metrics. Sampling keeps quantiles valid but divides `_count`
/// and `_sum` by `n`, so compute rates from the counters, which stay exact. Like the recorder, this setting
/// is process-wide. 0 is treated as 1.
///
/// ```
/// // At 100,000 calls per second, each histogram still gets 3,000 samples per second.
/// gorums::sample_histograms(32);
/// ```
pub fn sample_histograms(n: u32) {
    ONE_IN.store(n, Relaxed);
}

/// Randomly decides whether to record a duration in its histogram.
#[inline]
pub(crate) fn is_sampled() -> bool {
    let n = ONE_IN.load(Relaxed);
    n <= 1 || fastrand::u32(..n) == 0
}

/// Returns the current time if the call or handler that is starting is sampled, and `None` otherwise.
#[inline]
pub(crate) fn sampled_start() -> Option<Instant> {
    is_sampled().then(Instant::now)
}

/// The timer for publishing metrics. After one minute, it also checks that a recorder is installed.
pub(crate) struct PublishTimer {
    interval: Interval,
    check_at: Option<Instant>,
}

impl PublishTimer {
    pub(crate) fn new(every: Duration) -> Self {
        let mut interval = interval(every.max(Duration::from_millis(1)));
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { interval, check_at: Some(Instant::now() + Duration::from_secs(60)) }
    }

    pub(crate) async fn tick(&mut self) {
        let now = self.interval.tick().await;
        if self.check_at.take_if(|at| now >= *at).is_some() && !is_recorded() {
            warn_about_loss();
        }
    }
}

/// Returns whether a recorder is installed. This relies on the facade's default no-op recorder being
/// zero-sized.
fn is_recorded() -> bool {
    metrics::with_recorder(|recorder| size_of_val(recorder) > 0)
}

/// Warns, once per process, that metrics are being discarded.
fn warn_about_loss() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "metrics are enabled, but no recorder is installed: install one before creating configurations \
             and servers. Its exporter must use version 0.25 of the `metrics` crate"
        );
    });
}

/// Registers each metric's description with the recorder.
pub(crate) fn describe() {
    for (name, description) in [
        ("gorums_client_calls_total", "Calls that have ended, by method, type and outcome"),
        ("gorums_client_retries_total", "Call retries, counted per node"),
        ("gorums_node_requests_offered_total", "Requests addressed to the node, regardless of outcome"),
        ("gorums_node_requests_sent_total", "Requests handed to the transport"),
        ("gorums_node_requests_dropped_total", "One-way messages dropped because the queue was full"),
        ("gorums_node_requests_failed_total", "Requests rejected, or withdrawn before they were sent"),
        (
            "gorums_node_requests_missed_total",
            "Requests from successful calls that the node did not acknowledge",
        ),
        ("gorums_node_late_replies_total", "Replies that arrived after their call had ended"),
        ("gorums_node_connections_total", "Connections established"),
        ("gorums_node_calls_refused_total", "Calls rejected because of overload"),
        ("gorums_server_requests_total", "Requests handled, by method and status code"),
        ("gorums_server_bans_total", "Peer bans issued"),
        (
            "gorums_server_refused_connections_total",
            "Connections, streams and gRPC calls that were not admitted",
        ),
        ("gorums_server_refused_requests_total", "Requests rejected by per-peer limits"),
    ] {
        describe_counter!(name, description);
    }

    for (name, description) in [
        ("gorums_client_pending_calls", "Calls in flight"),
        ("gorums_node_connected", "1 while the node is connected"),
        (
            "gorums_node_lagging",
            "1 if the node is lagging, 0 otherwise. Calls wait for a lagging node only if they need its \
             reply",
        ),
        ("gorums_node_pending_calls", "Calls waiting for a reply from the node"),
        ("gorums_node_queue_requests", "Requests waiting to be sent"),
        ("gorums_node_wait_seconds", "How long requests wait at the node while it is overloaded"),
        ("gorums_server_connections", "Accepted connections that are still open"),
        ("gorums_server_banned_peers", "Peers currently banned"),
        ("gorums_server_streams", "Node streams"),
        ("gorums_server_handlers", "Handlers currently suspended at an await point"),
        ("gorums_server_detached", "Background tasks detached by handlers"),
        ("gorums_server_callback_pending_calls", "In-flight calls to peers and clients"),
        ("gorums_server_peers", "Members of the system that can be called back, including this one"),
        ("gorums_server_clients", "Clients that can be called back"),
        ("gorums_server_grpc_calls", "In-flight calls to plain gRPC services"),
        ("gorums_server_named_clients", "Identified clients that have a stream or are waiting for one"),
    ] {
        describe_gauge!(name, description);
    }

    describe_histogram!(
        "gorums_client_call_duration_seconds",
        Seconds,
        "Call duration, regardless of outcome"
    );
    describe_histogram!(
        "gorums_node_latency_seconds",
        Seconds,
        "Time from the start of a call to the node's reply"
    );
    describe_gauge!("gorums_node_queue_bytes", Bytes, "Bytes waiting to be sent");
    describe_gauge!("gorums_node_window_bytes", Bytes, "The node's flow control window per stream");
    describe_gauge!("gorums_node_ping_seconds", Seconds, "Round-trip time of the last keepalive ping");
    describe_histogram!("gorums_server_handler_duration_seconds", Seconds, "How long handlers took");
}
