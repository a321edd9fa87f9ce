//! The recorder that `--metrics` reports to.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use metrics_exporter_prometheus::PrometheusBuilder;

/// How often gauges are published, and the metrics are rendered as for a scrape.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

/// Installs it for this process, unless that was done. From now on, histograms record one in `sample_histograms` durations, or all.
pub(crate) fn install(sample_histograms: Option<u32>) -> Result<()> {
    static INSTALLED: OnceLock<Result<(), String>> = OnceLock::new();
    gorums::sample_histograms(sample_histograms.unwrap_or(1));
    let installed = INSTALLED.get_or_init(|| {
        let recorder = PrometheusBuilder::new().install_recorder().map_err(|error| error.to_string())?;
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
