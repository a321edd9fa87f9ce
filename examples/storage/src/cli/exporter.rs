//! Exports the `gorums_*` metrics, by bridging the `metrics` facade to `prometheus-client`.
//!
//! Most applications should use `metrics-exporter-prometheus` instead, as the guide does. This program
//! already serves `OpenMetrics`, which that crate does not produce.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use metrics::{CounterFn, GaugeFn, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use prometheus_client::encoding::text;
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};

use crate::cli::operations::latency_histogram;

/// How often gorums publishes its gauges. It is shorter than common scrape intervals.
pub(crate) const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);

type Gauge = prometheus_client::metrics::gauge::Gauge<f64, AtomicU64>;
type Labels = Vec<(String, String)>;

/// A recorder for the `metrics` crate.
#[derive(Debug)]
pub(crate) struct Exporter {
    counters: Families<Counter>,
    gauges: Families<Gauge>,
    histograms: Families<Histogram>,
}

impl Exporter {
    /// Installs the global recorder. Call this once, before building servers and configurations.
    pub(crate) fn install() -> io::Result<Arc<Self>> {
        let exporter = Arc::new(Self::new());
        metrics::set_global_recorder(exporter.clone()).map_err(io::Error::other)?;
        Ok(exporter)
    }

    /// Formats the metrics as `OpenMetrics` text, without the final `# EOF`.
    pub(crate) fn text(&self) -> String {
        let mut registry = Registry::default();
        self.counters.register(&mut registry);
        self.gauges.register(&mut registry);
        self.histograms.register(&mut registry);

        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = text::encode_registry(&mut text, &registry);
        text
    }

    fn new() -> Self {
        Self {
            counters: Families::new(Counter::default),
            gauges: Families::new(Gauge::default),
            histograms: Families::new(latency_histogram),
        }
    }
}

impl Recorder for Exporter {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.counters.family(name.as_str(), &help);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.gauges.family(name.as_str(), &help);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.histograms.family(name.as_str(), &help);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> metrics::Counter {
        metrics::Counter::from_arc(self.counters.series(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> metrics::Gauge {
        metrics::Gauge::from_arc(self.gauges.series(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> metrics::Histogram {
        metrics::Histogram::from_arc(self.histograms.series(key))
    }
}

/// The metric families of one type.
#[derive(Debug)]
struct Families<M> {
    by_name: Mutex<BTreeMap<String, Described<M>>>,
    new_metric: fn() -> M,
}

/// A family and its help text.
type Described<M> = (Family<Labels, M>, String);

impl<M: Metric + TypedMetric + Clone> Families<M> {
    fn new(new_metric: fn() -> M) -> Self {
        Self { by_name: Mutex::default(), new_metric }
    }

    /// Returns the named family, creating it with `help` if it does not exist yet. gorums describes its
    /// metrics before it uses them.
    fn family(&self, name: &str, help: &str) -> Family<Labels, M> {
        let create = || (Family::new_with_constructor(self.new_metric), help.to_owned());
        self.lock().entry(name.to_owned()).or_insert_with(create).0.clone()
    }

    fn series(&self, key: &Key) -> Arc<Series<M>> {
        let labels = key.labels().map(|label| (label.key().to_owned(), label.value().to_owned())).collect();
        Arc::new(Series(self.family(key.name(), "").get_or_create_owned(&labels)))
    }

    fn register(&self, registry: &mut Registry) {
        for (name, (family, help)) in &*self.lock() {
            // The encoder appends `_total` to the name of a counter.
            registry.register(name.strip_suffix("_total").unwrap_or(name), help, family.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Described<M>>> {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One time series, as a handle for the `metrics` crate.
struct Series<M>(M);

impl CounterFn for Series<Counter> {
    fn increment(&self, value: u64) {
        self.0.inc_by(value);
    }

    fn absolute(&self, value: u64) {
        self.0.inner().fetch_max(value, Ordering::Relaxed);
    }
}

impl GaugeFn for Series<Gauge> {
    fn increment(&self, value: f64) {
        self.0.inc_by(value);
    }

    fn decrement(&self, value: f64) {
        self.0.dec_by(value);
    }

    fn set(&self, value: f64) {
        self.0.set(value);
    }
}

impl HistogramFn for Series<Histogram> {
    fn record(&self, value: f64) {
        self.0.observe(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exports_metric_names_labels_and_values() {
        let exporter = Exporter::new();
        metrics::with_local_recorder(&exporter, || {
            metrics::describe_counter!("calls_total", "Calls");
            metrics::counter!("calls_total", "node" => "1").increment(2);
            metrics::counter!("calls_total", "node" => "1").increment(3);
            metrics::gauge!("wait", "address" => "a\"b\\c\n").set(0.5);
            metrics::histogram!("latency", "node" => "1").record(0.0004);
        });

        let text = exporter.text();
        for expected in [
            "# HELP calls Calls.",
            r#"calls_total{node="1"} 5"#,
            r#"wait{address="a\"b\\c\n"} 0.5"#,
            r#"latency_bucket{le="0.00025",node="1"} 0"#,
            r#"latency_bucket{le="0.0005",node="1"} 1"#,
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected} is missing from:\n{text}");
        }
    }
}
