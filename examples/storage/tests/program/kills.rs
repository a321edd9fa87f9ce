//! Tests on real disks that no acknowledged write is lost when all processes are killed simultaneously under
//! load.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ::common::boxed;
use ::common::testing::length;
use bytes::Bytes;
use gorums::Configuration;
use storage::proto::RegistersNodeClient;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::common::{Cluster, store};

const WRITERS: u64 = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_all_nodes_are_killed() {
    let cluster = Cluster::new("kills");
    let acknowledged: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();
    let rounds = length(3, 100);

    for round in 1..=rounds {
        let mut servers: Vec<_> = (1..=3).map(|id| cluster.start(id)).collect();
        let store = store(&cluster.addresses);

        // Check that the writes from the previous round survived.
        for (key, acknowledged) in acknowledged.iter().enumerate() {
            let found = store.get(format!("k{key}")).await.unwrap();
            let found = found.map_or(0, |value| std::str::from_utf8(&value).unwrap().parse::<u64>().unwrap());
            let acknowledged = acknowledged.load(Relaxed);
            assert!(
                found >= acknowledged,
                "round {round}: {acknowledged} was acknowledged, but the store has {found}"
            );
        }

        let first = round * 1_000_000;
        let mut writers = JoinSet::new();
        let failed = Arc::<AtomicU64>::default();
        for (key, acknowledged) in acknowledged.iter().cloned().enumerate() {
            let store = store.clone();
            let failed = failed.clone();
            writers.spawn(boxed(async move {
                for number in first.. {
                    match store.put(format!("k{key}"), number.to_string()).await {
                        Ok(()) => acknowledged.store(number, Relaxed),
                        Err(_) => drop(failed.fetch_add(1, Relaxed)),
                    }
                }
            }));
        }

        let written =
            || acknowledged.iter().map(|last| (last.load(Relaxed) + 1).saturating_sub(first)).sum::<u64>();
        while written() <= WRITERS {
            assert_eq!(failed.load(Relaxed), 0, "{} writes in round {round}", written());
            sleep(Duration::from_millis(10)).await;
        }

        sleep(Duration::from_millis(300 + 37 * (round % 10))).await;
        servers[round as usize % 3].process.kill();
        sleep(Duration::from_millis(100)).await;
        assert_eq!(failed.load(Relaxed), 0, "losing one node must not fail any write");

        for server in &mut servers {
            server.process.kill();
        }
        writers.shutdown().await;
        assert!(written() > WRITERS, "{} writes in round {round}", written());
    }
}

/// Simulates a full disk with a 20 MiB file size limit, which `ulimit -f` takes in 512-byte blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_stops_only_its_own_node() {
    let cluster = Cluster::new("full");
    let _others = [1, 2].map(|id| cluster.start(id));
    let mut full = cluster.start_with(3, "trap '' XFSZ; ulimit -f 40960");

    let store = store(&cluster.addresses);
    let value = Bytes::from(vec![b'x'; 1 << 20]);
    for key in 0..24 {
        store.put(format!("k{key:02}"), value.clone()).await.unwrap();
    }

    assert_eq!(full.process.wait().code(), Some(1));
    let mut log = String::new();
    full.process.child.stderr.take().unwrap().read_to_string(&mut log).unwrap();
    assert!(log.contains("error: the node has stopped: "), "{log}");
    assert!(log.contains("File too large"), "{log}");

    // Once restarted without the limit, the node catches up.
    let _restarted = cluster.start(3);
    let nodes = Configuration::builder().nodes(&cluster.addresses).connect_lazy().unwrap();
    while nodes.node(3).unwrap().report(()).await.map_or(0, |status| status.keys) < 24 {
        sleep(Duration::from_millis(20)).await;
    }
}
