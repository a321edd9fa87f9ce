//! Runs five processes in network namespaces, with random one-way and two-way partitions, pauses and kills.
//! The clients' history must be linearizable, and writes must resume soon after a majority is connected.
//!
//! `GORUMS_SEED=<seed>` replays the faults of a run, though their timing depends on the machine's load.

use std::sync::atomic::Ordering::Relaxed;

use crate::common::{SECOND, length, report};
use crate::load::Load;
use ::common::testing::Storm;
use ::common::testing::namespace::{self, Hosts};
use raft::Client;
use tokio::task::{JoinSet, block_in_place};

#[test]
#[ignore = "slow: runs for a fixed time, and needs root"]
fn history_is_linearizable_under_partitions() {
    namespace::run("sustained::partitions::history_is_linearizable_under_partitions", storm());
}

async fn storm() {
    const CLIENTS: u32 = 16;

    let mut hosts = Hosts::start(
        concat!(env!("CARGO_TARGET_TMPDIR"), "/raft-partitions"),
        5,
        env!("CARGO_BIN_EXE_raft"),
        &["--compact-every", "2000"],
    );

    let client = |timeout| Client::builder().nodes(hosts.nodes()).timeout(timeout).build().unwrap();
    let patient = client(20 * SECOND);
    patient.put("up", "v").await.unwrap();

    let load = Load::new(CLIENTS);
    let mut clients = JoinSet::new();
    for number in 1..=CLIENTS {
        clients.spawn(crate::load::run(client(2 * SECOND), number, load.clone()));
    }

    let cuts_clients = true;
    let mut storm = Storm::new(&mut hosts, load.written.clone(), cuts_clients);
    let figures = block_in_place(|| {
        storm.rage(length(5 * SECOND, 120 * SECOND));
        storm.calm()
    });

    load.done.store(true, Relaxed);
    clients.join_all().await;
    patient.put("up", "again").await.unwrap();
    load.read_back(&patient).await;

    let history = &load.history;
    history.check().unwrap_or_else(|error| panic!("{figures}: {error}"));

    let operations = history.len();
    let unknown = history.ambiguous();
    report(
        "partitions",
        &format!(
            "{figures}; {operations} operations, of which {unknown} have an unknown outcome; all linearizable"
        ),
    );
}
