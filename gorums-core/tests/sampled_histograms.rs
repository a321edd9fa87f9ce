//! `sample_histograms` affects the whole process, so this test needs its own binary.
#![allow(clippy::unwrap_used, missing_docs)]

mod common;

use std::collections::BTreeMap;
use std::time::Duration;

use gorums_core::testing::Network;
use gorums_core::{Configuration, Server};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};

use crate::common::{ECHO, OnConfiguration, Test, text};

const CALLS: u64 = 2_000;
const INTERVAL: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn histograms_are_sampled_and_counters_stay_exact() {
    let recorder = DebuggingRecorder::new();
    let _guard = metrics::set_default_local_recorder(&recorder);

    let network = Network::new();
    let server = Server::builder().metrics("node", INTERVAL).add_service(Test::new(1));
    tokio::spawn(server.with_incoming(network.listen("node:1")).serve());
    let builder = Configuration::builder().node(1, "node:1").connector(network).metrics("client", INTERVAL);
    let node = builder.connect().await.unwrap();

    // Sampling one in ten should record about 200 calls, with a standard deviation of 13.
    for (one_in, sampled) in [(10, 100..=300), (1, CALLS..=CALLS), (0, CALLS..=CALLS)] {
        gorums_core::sample_histograms(one_in);
        for _ in 0..CALLS {
            node.quorum_call(&ECHO, text("x")).all().await.unwrap();
        }

        let mut counts = BTreeMap::<String, u64>::new();
        for (key, _, _, value) in recorder.snapshotter().snapshot().into_vec() {
            *counts.entry(key.key().name().to_owned()).or_default() += match value {
                DebugValue::Counter(count) => count,
                DebugValue::Histogram(values) => values.len() as u64,
                DebugValue::Gauge(_) => 0,
            };
        }

        for counter in ["gorums_client_calls_total", "gorums_server_requests_total"] {
            assert_eq!(counts[counter], CALLS, "{counter}");
        }
        for name in ["client_call_duration", "node_latency", "server_handler_duration"] {
            let count = counts[&format!("gorums_{name}_seconds")];
            assert!(sampled.contains(&count), "{name} recorded {count} samples at a rate of one in {one_in}");
        }
    }
}
