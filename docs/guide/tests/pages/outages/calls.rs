// Tests for the recipes in `calls.md` and `each.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use guide::{Memory, RegisterClient, RegisterNodeClient, RegisterServer, Value, eprintln, value};
use tokio::sync::watch;

use crate::harness::{self, Cluster};

#[test]
fn pipelined_writes_and_staged_reads_succeed() {
    harness::run(async |place| {
        let mut cluster = Cluster::of_registers(3, place).await;
        cluster.crowd = 10;
        let configuration = &cluster.nodes;

        let write_and_read = async |_| {
            recipe!("calls.md#pipelining-with-send");
            recipe!("calls.md#staged-calls");
            assert_eq!(value.version, 10);
            Ok(())
        };
        cluster.survive_all(|| &write_and_read).await;
    });
}

#[test]
fn balanced_reads_succeed() {
    /// Half the default timeout, plus a few round trips.
    const LAST_HEDGE: Duration = Duration::from_millis(2_600);

    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let configuration = &cluster.nodes;
        configuration.write(Value { version: 7, ..Value::default() }).all().await.unwrap();

        let read = async |_| {
            recipe!("calls.md#balancing-load");
            assert_eq!(value.version, 7);
            Ok(())
        };

        for outage in cluster.outages() {
            let report = cluster.endure(outage, || &read).await;
            if outage.fault.is_some() {
                report.assert_at_most(0, LAST_HEDGE)
            } else {
                report.assert_unharmed()
            }
        }
    });
}

#[test]
fn each_brings_a_majority_up_to_date() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;

        let catch_up = async |number| {
            let value = |text, _| value(text, number);
            recipe!("each.md#quorums-over-async-functions");
            assert!(nodes.read(()).newest().await?.version >= number);
            Ok(())
        };
        cluster.survive_all(|| &catch_up).await;
    });
}

#[test]
fn a_node_that_has_lost_a_message_gets_it_again() {
    harness::run(async |place| {
        // These nodes lose their values when they are killed.
        let cluster =
            Cluster::serving(3, place, |node, _| node.add_service(RegisterServer::new(Memory::default())))
                .await;
        let (configuration, latest) = (cluster.nodes.clone(), value("latest", 7));
        configuration.spread(latest.clone()).await.unwrap();

        tokio::spawn(async move {
            recipe!("calls.md#resending-after-a-reconnect");
        });

        let read = async |_| Ok(cluster.nodes.read(()).newest().await.map(drop)?);
        for outage in cluster.outages() {
            cluster.endure(outage, || &read).await.assert_unharmed();
            for node in &cluster.nodes {
                assert_eq!(node.version(()).await.unwrap(), 7, "node {}", node.id());
            }
        }
    });
}

#[test]
fn followers_see_each_node_again() {
    harness::run(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let configuration = &cluster.nodes;
        recipe!("calls.md#resuming-a-stream-after-a-restart");

        let (publish, versions) = watch::channel(BTreeMap::new());
        tokio::spawn(async move {
            while let Some((node, value)) = changed.recv().await {
                publish.send_modify(|versions| _ = versions.insert(node, value.version));
            }
        });

        let seen_at = async |count, version| {
            let mut versions = versions.clone();
            let is_seen =
                |all: &BTreeMap<_, u64>| all.values().filter(|seen| **seen >= version).count() >= count;
            tokio::time::timeout(Duration::from_secs(1), versions.wait_for(is_seen)).await.map(drop)
        };
        let write_and_see = async |number| {
            configuration.write(value("x", number)).majority().await?;
            Ok(seen_at(2, number).await?)
        };

        for outage in cluster.outages() {
            cluster.endure(outage, || &write_and_see).await.assert_unharmed();

            let newest = configuration.read(()).newest().await.unwrap();
            configuration.write(newest.clone()).all().await.unwrap();
            seen_at(3, newest.version).await.expect("a node is no longer followed");
        }
    });
}

mod upload {
    use gorums::{Requests, ServerContext, Status};

    use crate::harness::{self, Cluster};

    recipe!("calls.md#uploads");

    #[test]
    fn reaches_a_majority() {
        harness::run(async |place| {
            let mut cluster =
                Cluster::serving(3, place, |node, _| node.add_service(FilesServer::new(Disk))).await;
            cluster.crowd = 2;

            let upload = async |_| {
                assert_eq!(store(&cluster.nodes).await?, 100 << 16);
                Ok(())
            };

            // Uploads are expensive and the nodes are interchangeable, so inject faults only on node 1.
            for outage in cluster.outages().into_iter().filter(|outage| !outage.hits(2) && !outage.hits(3)) {
                cluster.endure(outage, || &upload).await.assert_unharmed();
            }
        });
    }
}
