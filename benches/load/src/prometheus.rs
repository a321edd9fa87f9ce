//! The recorder that `--metrics` reports to.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use metrics_exporter_prometheus::PrometheusBuilder;

/// How often gauges are published, and how often the metrics are rendered to simulate a scrape.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// The histogram buckets that the guide recommends. Without buckets, the exporter computes summaries instead.
const BUCKET_SECONDS: [f64; 11] = [0.0001, 0.00025, 0.001, 0.0025, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0];

/// Installs the global recorder, unless it is already installed.
///
/// Afterwards, histograms record one in `sample_histograms` durations, or all durations if it is `None`.
pub(crate) fn install(sample_histograms: Option<u32>) -> Result<()> {
    static INSTALLED: OnceLock<Result<(), String>> = OnceLock::new();

    gorums::sample_histograms(sample_histograms.unwrap_or(1));

    let installed = INSTALLED.get_or_init(|| {
        let recorder = PrometheusBuilder::new()
            .set_buckets(&BUCKET_SECONDS)
            .and_then(PrometheusBuilder::install_recorder)
            .map_err(|error| error.to_string())?;

        thread::spawn(move || {
            loop {
                thread::sleep(INTERVAL);
                std::hint::black_box(recorder.render());
            }
        });
        Ok(())
    });
    installed.clone().map_err(|error| anyhow!("cannot record metrics: {error}"))
}
