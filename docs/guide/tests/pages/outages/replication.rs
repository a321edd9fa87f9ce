// Tests for the recipes in `replication.md`.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use gorums::Configuration;
use guide::{RegisterClient, RegisterNodeClient, Value, eprintln, value};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::harness::{self, Cluster};

async fn assert_all_have(nodes: &Configuration, version: u64) {
    for node in nodes {
        assert!(node.version(()).await.unwrap() >= version, "node {} missed a write", node.id());
    }
}

#[test]
fn hinted_handoff_brings_node_up_to_date() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let configuration = &cluster.nodes;
        let latest = Cell::new(0);

        recipe!("replication.md#hinted-handoff", until = "write(value(");
        let write = async |number| {
            write(value("x", number)).await?;
            latest.set(latest.get().max(number));
            Ok(())
        };

        for outage in cluster.outages() {
            cluster.run_during(outage, || &write).await.assert_unaffected();
            assert_all_have(configuration, latest.get()).await;
        }
    });
}

#[test]
fn read_repair_updates_stale_node() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let configuration = &cluster.nodes;

        let read = async || -> Result<u64, gorums::QuorumError> {
            recipe!("replication.md#read-repair");
            Ok(newest.value.version)
        };
        let write_and_read = async |number| {
            configuration.write(value("x", number)).majority().await?;
            assert!(read().await? >= number);
            Ok(())
        };

        for outage in cluster.outages() {
            cluster.run_during(outage, || &write_and_read).await.assert_unaffected();

            let newest = read().await.unwrap();
            sleep(Duration::from_secs(1)).await;
            assert_all_have(configuration, newest).await;
        }
    });
}
