//! Checks the steps for replacing disks, with codes whose quorums share few nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use gorums::testing::{Cluster, Traffic};
use gorums::{NodeId, Server};
use protocols::erasure::{Client, MAX_STRIPE_LEN, Node, ShardsServer};
use test_support::{MINUTE, MS};
use tokio::time::sleep;

struct Fixture {
    cluster: Cluster,
    disks: Arc<Mutex<BTreeMap<u32, Node>>>,
}

impl Fixture {
    async fn start(size: u32) -> Self {
        let disks: BTreeMap<_, _> = (1..=size).map(|id| (id, Node::for_new_store())).collect();
        let disks = Arc::new(Mutex::new(disks));

        let shared = disks.clone();
        let server = move |id: NodeId| {
            Server::builder().add_service(ShardsServer::new(shared.lock().unwrap()[&id.get()].clone()))
        };
        Self { cluster: Cluster::in_memory(size, server).await, disks }
    }

    async fn replace_disk(&mut self, id: u32) -> Node {
        let node = Node::after_disk_loss();
        self.disks.lock().unwrap().insert(id, node.clone());
        self.cluster.restart(id).await;
        sleep(MINUTE).await;
        node
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_disks_cause_no_stale_reads() {
    for (size, data_shards) in [(3, 1), (5, 3), (6, 2), (9, 3)] {
        let tolerated = (size - data_shards) / 2;
        let absent = 1..=tolerated;
        let replaced = tolerated + 1..=2 * tolerated;
        let up_to_date = 2 * tolerated + 1..=size;

        let mut fixture = Fixture::start(size).await;
        let client = Client::new(fixture.cluster.configuration(), data_shards as usize).unwrap();
        client.write("object", "old".into()).await.unwrap();

        // Some nodes miss the overwrite, and as many of the others lose their disks.
        for id in absent.clone() {
            fixture.cluster.kill(id).await;
        }
        client.write("object", "new".into()).await.unwrap();
        sleep(MINUTE).await;
        for id in absent {
            fixture.cluster.start(id).await;
        }
        let mut recovering = Vec::new();
        for id in replaced {
            recovering.push(fixture.replace_disk(id).await);
        }

        // The nodes that have the new version answer last.
        up_to_date.for_each(|id| fixture.cluster.faults(id).set_both(Traffic::Delay(10 * MS)));
        sleep(MINUTE).await;
        assert_eq!(client.read("object").await.unwrap().unwrap(), b"new", "{size} nodes, while recovering");

        client.repair("object", MINUTE).await.unwrap();
        recovering.iter().for_each(Node::finish_recovery);
        assert_eq!(client.read("object").await.unwrap().unwrap(), b"new", "{size} nodes, after recovery");
    }
}

#[tokio::test(start_paused = true)]
async fn object_survives_the_replacement_of_every_disk() {
    for len in [0, 1_000, MAX_STRIPE_LEN + 1] {
        let data: Bytes = (0..len).map(|index| (index % 251) as u8).collect();
        let mut fixture = Fixture::start(5).await;
        let nodes = fixture.cluster.configuration();
        let writer = Client::new(nodes.clone(), 3).unwrap();
        writer.write("object", data.clone()).await.unwrap();

        // The repair must find the lost shard, although it lists the nodes in another order.
        let repairer = Client::new(nodes.sorted_by(|node| Reverse(node.id())), 3).unwrap();
        for id in 1..=5 {
            let node = fixture.replace_disk(id).await;
            repairer.repair("object", MINUTE).await.unwrap();
            repairer.repair("never written", MINUTE).await.unwrap();
            node.finish_recovery();
        }

        for id in 1..=5 {
            fixture.cluster.kill(id).await;
            assert!(writer.read("object").await.unwrap().unwrap() == data, "{len} bytes, without node {id}");
            fixture.cluster.start(id).await;
            sleep(MINUTE).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn repair_does_not_undo_a_concurrent_write() {
    for delay in 0..12 {
        let mut fixture = Fixture::start(5).await;
        let client = Client::new(fixture.cluster.configuration(), 3).unwrap();
        client.write("object", "old".into()).await.unwrap();
        fixture.replace_disk(1).await;
        (1..=5).for_each(|id| fixture.cluster.faults(id).set_both(Traffic::Delay(5 * MS)));

        let repair = async {
            sleep(5 * MS * delay).await;
            client.repair("object", MINUTE).await
        };
        let write = async {
            sleep(30 * MS).await;
            client.write("object", "new".into()).await
        };
        let (_, written) = tokio::join!(repair, write);
        written.unwrap();

        assert_eq!(client.read("object").await.unwrap().unwrap(), b"new", "delay {delay}");
    }
}
