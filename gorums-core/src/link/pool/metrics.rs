//! Metrics for a configuration's calls and nodes.
#![expect(clippy::cast_precision_loss, reason = "gauges are floats")]

use std::sync::{Arc, OnceLock};

use metrics::{Counter, Histogram, counter, histogram};
use tokio::time::Instant;

use crate::link::calls::pending::PendingTable;
use crate::link::endpoint::Endpoint;
use crate::link::endpoint::state::NodeState;
use crate::link::endpoint::stats::NodeStats;
use crate::link::ids::Ordinal;
use crate::method::CallType;
use crate::method::cache::MethodCache;
use crate::observe::metrics::describe;
use crate::observe::metrics::gauges::{Gauges, Labels};
use crate::observe::{CallOutcome, type_label};
use crate::util::ordered::OrderedMap;
use crate::util::sync::Mutex;

/// The metrics for a configuration and all configurations derived from it.
pub(crate) struct Metrics {
    configuration_name: Arc<str>,
    gauges: Arc<Gauges>,
    methods: MethodCache<Arc<MethodMetrics>>,
    /// Each live node's metrics, keyed by ordinal, so that if two nodes have the same labels, the newer one
    /// is published last. The lock is held throughout publishing, so that no count is added twice and no
    /// stale value overwrites a newer one.
    nodes: Mutex<OrderedMap<Ordinal, NodeMetrics>>,
}

/// One node's gauges, and the counter values that were last published for it.
struct NodeMetrics {
    endpoint: Arc<Endpoint>,
    gauges: Arc<Gauges>,
    /// The counter values that were last published. Only increments are published, because the recorder's
    /// counters may already include the counts of an earlier node with the same labels.
    published_counts: [u64; NODE_COUNTERS],
}

/// The number of counters published per node.
const NODE_COUNTERS: usize = 8;

/// The call metrics for one method.
pub(crate) struct MethodMetrics {
    labels: Labels,
    calls_by_outcome: [OnceLock<Counter>; CallOutcome::COUNT],
    retries: OnceLock<Counter>,
    duration: Histogram,
}

impl Metrics {
    pub(crate) fn new(name: String) -> Self {
        describe();
        let name = Arc::<str>::from(name);
        let gauges = Gauges::of(vec![("configuration", name.clone())]);
        Self { configuration_name: name, gauges, methods: MethodCache::default(), nodes: Mutex::default() }
    }

    /// Returns a method's metrics, creating them on first use.
    pub(crate) fn for_method(&self, method: &'static str, call_type: CallType) -> Arc<MethodMetrics> {
        let make =
            || Arc::new(MethodMetrics::new(self.configuration_name.clone(), method, type_label(call_type)));
        self.methods.get_or_insert_with(method, make).clone()
    }

    /// Starts recording a node's latencies and publishing its counters, until the node is
    /// [removed](Self::remove_node).
    pub(crate) fn add_node(&self, ordinal: Ordinal, node: &Arc<Endpoint>) {
        let gauges = Gauges::of(vec![
            ("configuration", self.configuration_name.clone()),
            ("node", node.id.to_string().into()),
            ("address", node.address.to_string().into()),
        ]);
        node.counters.set_latency_histogram(|| histogram!("gorums_node_latency_seconds", gauges.labels()));

        let published = NodeMetrics { endpoint: node.clone(), gauges, published_counts: [0; NODE_COUNTERS] };
        self.nodes.lock().insert(ordinal, published);
    }

    /// Publishes the number of pending calls and each node's current statistics to the metrics recorder.
    pub(crate) fn publish(&self, pending: &PendingTable) {
        let mut nodes = self.nodes.lock();
        let unanswered = pending.unanswered_calls_by_channel();
        self.gauges.set("gorums_client_pending_calls", pending.calls_in_flight() as f64);
        nodes.for_each_mut(|_, node| node.publish(node.endpoint.unanswered_call_count(&unanswered)));
    }

    /// Publishes a node's final counts when its channel is dropped, and stops tracking the node.
    pub(crate) fn remove_node(&self, ordinal: Ordinal) {
        let removed = self.nodes.lock().remove(&ordinal);
        if let Some(mut node) = removed {
            node.publish_counters(&node.endpoint.stats(0));
        }
    }
}

impl NodeMetrics {
    fn publish(&mut self, pending: usize) {
        let stats = self.endpoint.stats(pending);
        self.publish_counters(&stats);

        for (name, value) in [
            ("gorums_node_connected", f64::from(u8::from(self.endpoint.is_up()))),
            ("gorums_node_lagging", f64::from(u8::from(self.endpoint.state() == NodeState::Lagging))),
            ("gorums_node_pending_calls", stats.pending as f64),
            ("gorums_node_queue_requests", stats.queue.queued as f64),
            ("gorums_node_wait_seconds", stats.wait.as_secs_f64()),
            ("gorums_node_queue_bytes", stats.queue.queued_bytes as f64),
        ] {
            self.gauges.set(name, value);
        }

        if let Some(window) = stats.window {
            self.gauges.set("gorums_node_window_bytes", window as f64);
        }
        if let Some(ping) = stats.ping {
            self.gauges.set("gorums_node_ping_seconds", ping.as_secs_f64());
        }
    }

    fn publish_counters(&mut self, stats: &NodeStats) {
        let counts: [_; NODE_COUNTERS] = [
            ("gorums_node_requests_offered_total", stats.queue.offered),
            ("gorums_node_requests_sent_total", stats.queue.sent),
            ("gorums_node_requests_dropped_total", stats.queue.dropped),
            ("gorums_node_requests_failed_total", stats.queue.failed),
            ("gorums_node_requests_missed_total", stats.missed),
            ("gorums_node_late_replies_total", stats.late_replies),
            ("gorums_node_connections_total", stats.connections),
            ("gorums_node_calls_refused_total", stats.refused),
        ];

        for ((name, count), published) in counts.into_iter().zip(&mut self.published_counts) {
            // The number of sent requests decreases when requests are requeued after a reconnect, but a
            // published counter must never decrease.
            let added = count.saturating_sub(*published);
            counter!(name, self.gauges.labels()).increment(added);
            *published += added;
        }
    }
}

impl MethodMetrics {
    fn new(configuration: Arc<str>, method: &'static str, call_type: &'static str) -> Self {
        let labels =
            vec![("configuration", configuration), ("method", method.into()), ("type", call_type.into())];
        Self {
            duration: histogram!("gorums_client_call_duration_seconds", &labels),
            labels,
            calls_by_outcome: [const { OnceLock::new() }; CallOutcome::COUNT],
            retries: OnceLock::new(),
        }
    }

    /// Counts one retry of a request.
    pub(crate) fn record_retry(&self) {
        self.retries.get_or_init(|| counter!("gorums_client_retries_total", &self.labels)).increment(1);
    }

    /// Records the outcome and duration of a call that has ended.
    pub(crate) fn record_call_end(&self, outcome: CallOutcome, started: Option<Instant>) {
        let counter = self.calls_by_outcome[outcome as usize].get_or_init(|| {
            let mut labels = self.labels.clone();
            labels.push(("outcome", outcome.label().into()));
            counter!("gorums_client_calls_total", &labels)
        });
        counter.increment(1);

        if let Some(started) = started {
            self.duration.record(started.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use crate::id::{Initiator, NodeId};
    use crate::link::channel::Channel;
    use crate::link::pool::{Pool, PoolOptions};

    /// Publishing can run concurrently, for example if a configuration is closed during an abort or a
    /// periodic publish.
    #[test]
    fn concurrent_publishing_does_not_double_count() {
        let recorder = &DebuggingRecorder::new();
        let options =
            PoolOptions { metrics: Some(("at once".into(), Duration::MAX)), ..PoolOptions::default() };
        let pool = Pool::new(Initiator::Client, options);
        let node = Channel::new(pool.clone(), NodeId::new(1).unwrap(), "node1:1".into());
        let publish = || pool.metrics().unwrap().publish(pool.pending());
        pool.metrics().unwrap().add_node(node.ordinal(), node.endpoint());
        for _ in 0..5 {
            node.counters().record_connection();
        }

        std::thread::scope(|scope| {
            for _ in 0..4 {
                let publish_repeatedly = || (0..1_000).for_each(|_| publish());
                scope.spawn(move || metrics::with_local_recorder(recorder, publish_repeatedly));
            }
        });
        // Dropping the node publishes once more, which must not add anything.
        metrics::with_local_recorder(recorder, || drop(node));

        let snapshot = recorder.snapshotter().snapshot().into_vec();
        let connections: Vec<_> = snapshot
            .into_iter()
            .filter(|(key, ..)| key.key().name() == "gorums_node_connections_total")
            .map(|(.., value)| value)
            .collect();
        assert_eq!(connections, [DebugValue::Counter(5)]);
    }
}
