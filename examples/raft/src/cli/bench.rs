//! The `bench` command, which measures throughput and latency under load.

use std::process::ExitCode;

use bytes::Bytes;
use common::cli::Connection;
use common::load::KEY_PREFIX;
use raft::Consistency;

use crate::cli::args::BenchOptions;
use crate::cli::config::new_client;
use crate::cli::failure::Failure;

/// Runs the benchmark, printing progress to stderr every second and a summary at the end.
pub(crate) async fn run(options: &BenchOptions, connection: &Connection) -> Result<ExitCode, Failure> {
    let client = new_client(connection)?;
    // Fail early if the cluster is unreachable.
    client.get(KEY_PREFIX, Consistency::Linearizable).await.map_err(Failure::Read)?;

    let consistency = Consistency::from(options.consistency);
    let reader = client.clone();
    let get = move |key: String| {
        let client = reader.clone();
        async move { client.get(key, consistency).await.map(drop) }
    };
    let writer = client.clone();
    let put = move |key: String, value: Bytes| {
        let client = writer.clone();
        async move { client.put(key, value).await.map(drop) }
    };

    let code = options.load.run(get, put).await;
    client.close().await;
    Ok(code)
}
