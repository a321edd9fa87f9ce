//! Tests the erasure-coded store.

use futures_util::{TryFutureExt, stream};
use protocols::erasure::{Client, Node, Shards, ShardsServer};
use test_support::MINUTE;

use crate::harness::{self, Cluster, History, LASTING_FAULTS, LONG, Place, REQUESTS_PER_SECOND};

const STRIPES: usize = 4;
const WORDS_PER_STRIPE: usize = 8 << 10;

async fn start_cluster(size: u32, place: Place) -> Cluster {
    let drives: [Node; 6] = std::array::from_fn(|_| Node::for_new_store());
    let mut cluster = Cluster::serving(size, place, move |node, index| {
        node.add_service(ShardsServer::new(drives[index].clone()))
    })
    .await;
    cluster.crowd_size = 5;
    cluster
}

#[test]
fn small_object_round_trips() {
    harness::run(async |place| {
        let cluster = start_cluster(5, place).await;
        let nodes = &cluster.nodes;

        let write_and_read = async |_| {
            let store = Client::new(nodes.clone(), 3)?;
            store.write("greeting", "hello".into()).await?;
            let data = store.read("greeting").await?;
            assert_eq!(data.unwrap(), b"hello");
            Ok(())
        };

        cluster.check_all_outages(|| &write_and_read).await;
    });
}

#[test]
fn concurrent_uploads_do_not_corrupt_object() {
    harness::run(async |place| {
        let cluster = start_cluster(6, place).await;
        let reader = Client::new(cluster.nodes.clone(), 4).unwrap();
        let history = History::default();

        let number_in = |data: Option<Vec<u8>>| {
            let data = data.unwrap();
            assert!(data == data[..8].repeat(STRIPES * WORDS_PER_STRIPE), "the object is corrupt");
            u64::from_le_bytes(data[..8].try_into().unwrap())
        };
        let operation = async |number: u64| {
            let stripes = (0..STRIPES).map(move |_| Ok(number.to_le_bytes().repeat(WORDS_PER_STRIPE).into()));
            let writer = Client::new(cluster.nodes.clone(), 4)?;
            history.write(number, writer.write_stream("object", stream::iter(stripes), 10 * MINUTE)).await?;
            Ok(history.read(reader.read("object").map_ok(number_in)).await?)
        };

        cluster.check_all_outages(|| &operation).await;
    });
}

#[test]
fn store_stays_available_and_keeps_its_goodput() {
    harness::run_as_client(async |place| {
        let nodes: [Node; 5] = std::array::from_fn(|_| Node::for_new_store());
        let served = nodes.clone();
        let cluster = Cluster::serving(5, place, move |node, index| {
            node.add_service(ShardsServer::new(served[index].clone()))
        })
        .await;

        let history = History::default();
        let client = Client::new(cluster.nodes.clone(), 3).unwrap();
        let write = async |number: u64| Ok(client.write("object", number.to_string().into()).await?);
        let parse = |data: Option<Vec<u8>>| String::from_utf8(data.unwrap()).unwrap().parse().unwrap();
        let write_and_read = async |number| {
            history.write(number, write(number)).await?;
            Ok(history.read(client.read("object").map_ok(parse)).await?)
        };

        for fault in LASTING_FAULTS {
            cluster.run_then_idle(fault, 1, &write_and_read).await.assert_unaffected();

            for node in &nodes[1..] {
                let versions = node.versions("object".into()).await.unwrap();
                assert_eq!(versions.stored, [versions.committed.unwrap()], "{fault:?}");
            }
        }

        let goodput = cluster.overload(REQUESTS_PER_SECOND / 2, LONG, &write).await;
        assert!(goodput >= 70, "{goodput}%");
    });
}
