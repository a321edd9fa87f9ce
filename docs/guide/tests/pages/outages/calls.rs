// Tests for the recipes in `calls.md` and `options.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use guide::{Memory, RegisterClient, RegisterNodeClient, RegisterServer, Value, eprintln, value};
use tokio::sync::watch;

use crate::harness::{self, Cluster};

#[test]
fn pipelined_writes_succeed() {
    harness::run(async |place| {
        let mut cluster = Cluster::of_registers(3, place).await;
        cluster.crowd_size = 10;
        let nodes = &cluster.nodes;

        let write_and_read = async |_| {
            recipe!("calls.md#pipelining-with-send");
            assert_eq!(nodes.read(()).newest().await?.version, 10);
            Ok(())
        };
        cluster.check_all_outages(|| &write_and_read).await;
    });
}

#[test]
fn balanced_reads_succeed() {
    /// The latency of a read that needs its last hedged request: half the default timeout, plus a few round
    /// trips.
    const LAST_HEDGE: Duration = Duration::from_millis(2_600);

    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;
        nodes.write(Value { version: 7, ..Value::default() }).all().await.unwrap();

        let read = async |_| {
            recipe!("options.md#staged-calls");
            assert_eq!(value.version, 7);
            Ok(())
        };

        for outage in cluster.outages() {
            let report = cluster.run_during(outage, || &read).await;
            if outage.fault.is_some() {
                report.assert_at_most(0, LAST_HEDGE)
            } else {
                report.assert_unaffected()
            }
        }
    });
}

#[test]
fn each_call_updates_a_majority() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;

        let catch_up = async |number| {
            let value = |text, _| value(text, number);
            recipe!("calls.md#several-steps-per-node");
            assert!(nodes.read(()).newest().await?.version >= number);
            Ok(())
        };
        cluster.check_all_outages(|| &catch_up).await;
    });
}

#[test]
fn lost_message_is_resent_to_restarted_node() {
    harness::run(async |place| {
        // These nodes lose their values when they are killed.
        let cluster =
            Cluster::serving(3, place, |node, _| node.add_service(RegisterServer::new(Memory::default())))
                .await;
        let nodes = cluster.nodes.clone();
        let latest = value("latest", 7);
        nodes.spread(latest.clone()).await.unwrap();

        tokio::spawn(async move {
            recipe!("options.md#resending-after-a-reconnect");
        });

        let read = async |_| Ok(cluster.nodes.read(()).newest().await.map(drop)?);
        for outage in cluster.outages() {
            cluster.run_during(outage, || &read).await.assert_unaffected();
            for node in &cluster.nodes {
                assert_eq!(node.version(()).await.unwrap(), 7, "node {}", node.id());
            }
        }
    });
}

#[test]
fn stream_resumes_on_every_node_after_outage() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;
        recipe!("options.md#resuming-a-stream");

        let (publish, versions) = watch::channel(BTreeMap::new());
        tokio::spawn(async move {
            while let Some((node, value)) = changed.recv().await {
                publish.send_modify(|versions| _ = versions.insert(node, value.version));
            }
        });

        let wait_for_version = async |count, version| {
            let mut versions = versions.clone();
            let is_seen =
                |all: &BTreeMap<_, u64>| all.values().filter(|seen| **seen >= version).count() >= count;
            tokio::time::timeout(Duration::from_secs(1), versions.wait_for(is_seen)).await.map(drop)
        };
        let write_and_see = async |number| {
            nodes.write(value("x", number)).majority().await?;
            Ok(wait_for_version(2, number).await?)
        };

        for outage in cluster.outages() {
            cluster.run_during(outage, || &write_and_see).await.assert_unaffected();

            let newest = nodes.read(()).newest().await.unwrap();
            nodes.write(newest.clone()).all().await.unwrap();
            wait_for_version(3, newest.version).await.expect("a node's stream did not resume");
        }
    });
}

mod upload {
    use gorums::{Requests, ServerContext, Status};

    use crate::harness::{self, Cluster};

    recipe!("calls.md#uploads");

    #[test]
    fn upload_reaches_a_majority() {
        harness::run(async |place| {
            let mut cluster =
                Cluster::serving(3, place, |node, _| node.add_service(FilesServer::new(Disk))).await;
            cluster.crowd_size = 2;

            let upload = async |_| {
                assert_eq!(store(&cluster.nodes).await?, 100 << 16);
                Ok(())
            };

            // Uploads are expensive and the nodes are interchangeable, so inject faults only on node 1.
            for outage in cluster.outages().into_iter().filter(|outage| !outage.hits(2) && !outage.hits(3)) {
                cluster.run_during(outage, || &upload).await.assert_unaffected();
            }
        });
    }
}

#[test]
fn reads_with_a_stated_delay_succeed() {
    use gorums::Stage;

    /// The delay of a lookup's hedge, postponed by the other callers' hedges, plus a few round trips.
    const HEDGED_LOOKUP: Duration = Duration::from_millis(500);

    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;
        nodes.write(Value { version: 7, ..Value::default() }).all().await.unwrap();

        let read = async |_| {
            let is_scan = false;
            recipe!("options.md#choosing-when-to-hedge");
            assert_eq!(value.version, 7);
            Ok(())
        };

        for outage in cluster.outages() {
            cluster.run_during(outage, || &read).await.assert_at_most(0, HEDGED_LOOKUP);
        }
    });
}
