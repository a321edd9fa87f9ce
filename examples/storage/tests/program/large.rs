//! Tests for large values. Pages are limited in bytes, so the cost of a value is proportional to its size.

use storage::Options;
use storage::proto::{Entry, RegistersClient, Version, WriteRequest};
use tokio::time::sleep;

use crate::backups::all;
use crate::world::{SECOND, World};

#[tokio::test(start_paused = true)]
async fn a_scan_writes_back_more_than_fits_into_a_message() {
    scan_one_value_on_each(2, 2 << 20).await;
    // These values are small enough that none fills its node's page.
    scan_one_value_on_each(5, 1_000_000).await;
}

/// Stores a different key on each node, and checks that a scan returns all of them.
async fn scan_one_value_on_each(nodes: u32, length: usize) {
    let world = World::start(nodes, Options::default()).await;
    let store = world.client(1).read_quorum(gorums::Quorum::All);

    // Wait until the nodes have finished their first anti-entropy comparison.
    sleep(9 * SECOND).await;
    store.members().refresh().await.unwrap();

    for node in 1..=nodes {
        let (version, value) = (Some(Version::default()), Some(vec![7; length].into()));
        let request = WriteRequest {
            entries: vec![Entry { key: node.to_string().into(), version, value }],
            generation: 0,
        };
        store.members().configuration().only([node]).write(request).all().await.unwrap();
    }

    assert_eq!(
        all(&store).await.iter().map(|(_, value)| value.len()).collect::<Vec<_>>(),
        vec![length; nodes as usize]
    );
}

/// The values do not fit in a node's cache, so repeated reads would show up as disk I/O.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_does_not_read_the_values_again_and_again() {
    use crate::common::{Cluster, Server, store};

    const VALUES: usize = 40;

    let cluster = Cluster::new("large");
    let start = |id| cluster.start(id, "export STORAGE_TIMEOUT=60s STORAGE_REPAIR_RATE=1000");
    let mut nodes = Vec::from([1, 2, 3].map(start));

    let store = store(&cluster.addresses).write_quorum(gorums::Quorum::All);
    for key in 0..VALUES {
        store.put(key.to_string(), vec![7; 2 << 20]).await.unwrap();
    }

    let read = |node: &Server| -> usize {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", node.process.child.id())).unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    nodes.push(
        cluster.start(4, "export STORAGE_TIMEOUT=60s STORAGE_REPAIR_RATE=1000 STORAGE_LISTEN=127.0.0.1:0"),
    );
    let before: usize = nodes.iter().map(read).sum();
    store
        .members()
        .change(gorums::membership::Change::join(4, &nodes[3].address), 600 * SECOND)
        .await
        .unwrap();
    let read = nodes.iter().map(read).sum::<usize>() - before;
    assert!(read <= 2 * VALUES * (2 << 20), "{} MiB", read >> 20);

    drop(nodes);
    std::fs::remove_dir_all(cluster.data).unwrap();
}
