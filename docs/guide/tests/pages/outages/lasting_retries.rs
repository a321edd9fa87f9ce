// Tests the recipes that resend requests in a loop, under lasting faults and overload.

use std::sync::{Arc, Mutex};

use gorums::Configuration;
use guide::{Memory, RegisterClient, RegisterNodeClient, RegisterServer, Value, eprintln, value};

use crate::harness::{self, Cluster, Fault, LASTING_FAULTS, REQUESTS_PER_SECOND, SHORT};

async fn assert_all_have(nodes: &Configuration, version: u64) {
    for node in nodes {
        assert_eq!(node.version(()).await.unwrap(), version, "node {}", node.id());
    }
}

#[test]
fn resumed_streams_deliver_the_latest_value_despite_lasting_faults() {
    harness::run_as_client(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;
        recipe!("options.md#resuming-a-stream");

        let seen = Arc::new(Mutex::new([0; 3]));
        let recorded = seen.clone();
        tokio::spawn(async move {
            while let Some((node, value)) = changed.recv().await {
                recorded.lock().unwrap()[node.get() as usize - 1] = value.version;
            }
        });

        let write = async |number| Ok(nodes.write(value("x", number)).majority().await?);
        let newest = async || nodes.read(()).newest().await.unwrap().version;
        for fault in LASTING_FAULTS {
            cluster.run_then_idle(fault, 1, &write).await.assert_unaffected();

            let version = newest().await;
            assert_eq!(seen.lock().unwrap()[1..], [version; 2], "{fault:?}");
        }

        cluster.overload(REQUESTS_PER_SECOND, SHORT, &write).await;
        cluster.heal().await;

        let version = newest().await;
        assert_eq!(seen.lock().unwrap()[1..], [version; 2]);
    });
}

#[test]
fn message_is_resent_despite_a_faulty_node_or_an_overload() {
    harness::run_as_client(async |place| {
        // These nodes lose their values when they are killed.
        let volatile =
            |node: gorums::BoundSystem, _| node.add_service(RegisterServer::new(Memory::default()));
        let cluster = Cluster::serving(3, place, volatile).await;
        let nodes = cluster.nodes.clone();
        let latest = value("latest", 7);
        tokio::spawn(async move {
            recipe!("options.md#resending-after-a-reconnect");
        });

        let read = async |_| Ok(cluster.nodes.read(()).newest().await.map(drop)?);
        for fault in LASTING_FAULTS {
            cluster.set_fault(Some((Fault::Dead, 2))).await;
            cluster.run_then_idle(fault, 1, &read).await.assert_unaffected();

            assert_all_have(&cluster.nodes.without([1]), 7).await;
        }

        cluster.set_fault(Some((Fault::Dead, 2))).await;
        cluster.overload(REQUESTS_PER_SECOND, SHORT, &read).await;
        cluster.heal().await;

        assert_all_have(&cluster.nodes, 7).await;
    });
}
