//! Checks that the memory of a read is linear in the number of keys.
#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::cell::Cell;

use gorums::Server;
use gorums::testing::Cluster;

use super::*;

thread_local! {
    static CLONES: Cell<usize> = const { Cell::new(0) };
}

impl Clone for Row {
    fn clone(&self) -> Self {
        CLONES.set(CLONES.get() + 1);
        Self { version: self.version, value: self.value.clone() }
    }
}

#[tokio::test(start_paused = true)]
async fn read_clones_each_row_once() {
    let keys: Vec<u64> = (0..500).collect();
    let rows = keys.iter().map(|key| (*key, Row { version: 1, value: String::new() }));
    let shard = Shard(Arc::new(Mutex::new(rows.collect())));
    let server = move |_| Server::builder().add_service(TableServer::new(shard.clone()));
    let mut cluster = Cluster::in_memory(3, server).await;
    let nodes = cluster.configuration();
    let table =
        Client::new(nodes.clone(), nodes.node_ids().map(|id| (id, id)), |_| nodes.node_ids().collect());

    let rows = table.read(&keys).await.unwrap();

    // Each node also clones the row for its reply.
    assert!(rows.iter().all(|row| matches!(row, Ok(Some(_)))));
    assert!(CLONES.get() <= keys.len() * (1 + nodes.len()), "{} clones", CLONES.get());
}
