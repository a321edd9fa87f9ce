//! Runs five processes in network namespaces, with random one-way and two-way partitions, pauses and kills.
//! Timestamps must be unique and ordered in real time, and service must resume soon after a majority is
//! connected.
//!
//! `GORUMS_SEED=<seed>` replays the faults of a run, though their timing depends on the machine's load.
#![cfg(target_os = "linux")]
#![allow(missing_docs, unreachable_pub, dead_code, clippy::unwrap_used)]

use std::io::Read;
use std::process::{Command, Stdio};

use common::testing::namespace::{self, Hosts};
use common::testing::{MS, Process, SECOND, Served, Storm, length, report};
use tokio::task::block_in_place;
use tokio::time::sleep;
use tso::Client;

async fn storm() {
    let mut hosts = Hosts::start(
        concat!(env!("CARGO_TARGET_TMPDIR"), "/tso-partitions"),
        5,
        env!("CARGO_BIN_EXE_tso"),
        &[],
    );
    let client = Client::builder().nodes(hosts.nodes()).timeout(20 * SECOND).build().unwrap();
    client.get().await.unwrap();

    let mut stress = Command::new(env!("CARGO_BIN_EXE_tso"));
    stress.args([
        "--nodes",
        &hosts.nodes_option(),
        "stress",
        "running",
        "--clients",
        "16",
        "--pause",
        "10ms",
    ]);
    stress.args(["--duration", "60m"]).env_clear();
    let mut stress = Process::spawn(stress.stdout(Stdio::piped()));

    let served = Served::default();
    let probe_client = Client::builder().nodes(hosts.nodes()).timeout(SECOND).build().unwrap();
    let probing = tokio::spawn(probe(probe_client, served.clone()));

    // Clients must reach every node, because only the leader grants timestamps and followers do not forward
    // calls.
    let cuts_clients = false;
    let mut storm = Storm::new(&mut hosts, served, cuts_clients);
    let figures = block_in_place(|| {
        storm.rage(length(5 * SECOND, 120 * SECOND));
        storm.calm()
    });

    probing.abort();
    stress.signal("INT");
    let mut out = String::new();
    let mut stdout = stress.child.stdout.take().unwrap();
    let status = block_in_place(|| stdout.read_to_string(&mut out).and_then(|_| stress.child.wait()));
    assert!(status.unwrap().success(), "{figures}: {out}");
    report("partitions of the oracle", &format!("{figures}; {}", out.lines().next().unwrap()));
}

/// Requests timestamps in a loop, and records each success.
async fn probe(client: Client, served: Served) {
    loop {
        if client.get().await.is_ok() {
            served.note();
        }
        sleep(20 * MS).await;
    }
}

mod sustained {
    use super::*;

    #[test]
    #[ignore = "slow: runs for a fixed time, and needs root"]
    fn timestamps_stay_ordered_under_partitions() {
        namespace::run("sustained::timestamps_stay_ordered_under_partitions", storm());
    }
}
