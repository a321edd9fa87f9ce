// Tests for the sharded batch recipes in `recipes.md`.

use std::cell::Cell;

use guide::trial::PRINTED;
use guide::{RegisterClient, Value, eprintln, value};

use crate::harness::{self, Cluster, Fault, Place};

recipe!("recipes.md#sharded-batch-reads");

const NODES: u32 = 5;
/// No node has a row for this key.
const MISSING_KEY: u64 = u64::MAX;

thread_local! {
    static ROW_CLONES: Cell<usize> = const { Cell::new(0) };
}

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Row {
    key: u64,
    version: u64,
}

impl Clone for Row {
    fn clone(&self) -> Self {
        ROW_CLONES.set(ROW_CLONES.get() + 1);
        Self { ..*self }
    }
}

impl Versioned for Row {
    type Version = u64;

    fn version(&self) -> u64 {
        self.version
    }
}

/// Returns the three consecutive nodes that store `key`.
fn replicas(key: u64) -> Vec<NodeId> {
    let first = (key % u64::from(NODES)) as u32;
    (first..first + 3).map(|index| NodeId::new(index % NODES + 1).unwrap()).collect()
}

/// A shard server. It returns version 1 of the keys for which it is the first replica, and version 2 of its
/// other keys.
struct Shard(NodeId);

impl Table for Shard {
    async fn fetch(&self, keys: Vec<u64>) -> Result<Rows, Status> {
        let mut rows = Rows::new();
        for key in keys.into_iter().filter(|key| *key != MISSING_KEY) {
            let position = replicas(key)
                .iter()
                .position(|node| *node == self.0)
                .expect("this node should store the key");
            rows.insert(key, Row { key, version: if position == 0 { 1 } else { 2 } });
        }
        Ok(rows)
    }
}

async fn start_shards(place: Place) -> Cluster {
    Cluster::serving(NODES, place, |node, _| {
        let shard = Shard(node.id());
        node.add_service(TableServer::new(shard))
    })
    .await
}

#[test]
fn batch_read_returns_newest_row_for_each_key() {
    harness::run(async |place| {
        let cluster = start_shards(place).await;
        let keys = [4, 0, MISSING_KEY, 3, 1, 2, 4];
        let expected = keys.map(|key| Ok((key != MISSING_KEY).then_some(Row { key, version: 2 })));

        let read = async |_| {
            assert_eq!(read_batch(&cluster.nodes, &keys, replicas).await?, expected);
            assert_eq!(read_batch(&cluster.nodes, &[], replicas).await?, []);
            Ok(())
        };
        cluster.check_all_outages(|| &read).await;
    });
}

#[test]
fn key_without_quorum_does_not_fail_other_keys() {
    harness::run(async |place| {
        // Key 0 is on nodes 1 to 3, and key 1 on nodes 2 to 4. Node 1 is unknown to the caller.
        let cluster = start_shards(place).await;
        cluster.set_fault(Some((Fault::Dead, 2))).await;

        let rows = read_batch(&cluster.nodes.without([1]), &[0, 1], replicas).await.unwrap();

        assert!(rows[0].is_err());
        assert_eq!(rows[1], Ok(Some(Row { key: 1, version: 2 })));
    });
}

#[test]
fn batch_read_clones_each_row_once() {
    harness::run(async |place| {
        let cluster = start_shards(place).await;
        let keys: Vec<u64> = (0..500).collect();
        ROW_CLONES.set(0);

        read_batch(&cluster.nodes, &keys, replicas).await.unwrap();

        assert_eq!(ROW_CLONES.get(), keys.len());
    });
}

#[test]
fn batch_write_does_not_log_skipped_nodes() {
    harness::run(async |place| {
        // Node 4 is in neither of the recipe's shards.
        let cluster = Cluster::of_registers(6, place).await;
        let nodes = &cluster.nodes;

        let write = async {
            recipe!("recipes.md#sharded-batch-writes-across-zones");
            harness::Outcome::Ok(())
        };
        write.await.unwrap();

        assert_eq!(PRINTED.take(), [""; 0]);
    });
}
