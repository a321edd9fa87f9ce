//! Tests the erasure-coded store with objects of many sizes, lost nodes, and invalid arguments.
#![allow(missing_docs, clippy::unwrap_used)]

use std::cmp::Reverse;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use gorums::Server;
use gorums::testing::Cluster;
use protocols::erasure::{Client, Error, MAX_STRIPE_LEN, Node, ShardsServer};
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts nodes that lose their shards when they restart, and yet count towards quorums.
async fn cluster(nodes: u32) -> Cluster {
    Cluster::in_memory(nodes, |_| Server::builder().add_service(ShardsServer::new(Node::for_new_store())))
        .await
}

fn data(len: usize) -> Bytes {
    // The byte pattern repeats with a prime period, so that no two shards are equal.
    (0..len).map(|index| (index % 251) as u8).collect()
}

#[tokio::test(start_paused = true)]
async fn objects_of_any_size_round_trip() {
    for (nodes, data_shards) in [(2, 1), (3, 1), (5, 3), (6, 4)] {
        let mut cluster = cluster(nodes).await;
        let client = Client::new(cluster.configuration(), data_shards).unwrap();
        assert_eq!(client.read("object").await.unwrap(), None);

        for len in [1, 0, 63, 256, 257, MAX_STRIPE_LEN + 1] {
            client.write("object", data(len)).await.unwrap();
            let read = client.read("object").await.unwrap().unwrap();
            assert!(read == data(len), "{len} bytes on {nodes} nodes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn any_four_of_six_shards_reconstruct_an_object() {
    for first in 1..=6 {
        for second in first + 1..=6 {
            let mut cluster = cluster(6).await;
            let writer = Client::new(cluster.configuration(), 4).unwrap();
            writer.write("object", data(1_000)).await.unwrap();
            sleep(TIMEOUT).await;

            cluster.restart(first).await;
            cluster.restart(second).await;
            sleep(TIMEOUT).await;

            // The order of the nodes does not matter, because each shard carries its index.
            let reversed = cluster.configuration().sorted_by(|node| Reverse(node.id()));
            let read = Client::new(reversed, 4).unwrap().read("object").await.unwrap();
            assert_eq!(read.unwrap(), data(1_000), "without nodes {first} and {second}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn source_error_leaves_old_object_intact() {
    let mut cluster = cluster(5).await;
    let client = Client::new(cluster.configuration(), 3).unwrap();
    client.write("object", data(10)).await.unwrap();

    let source = stream::iter([Ok(data(20)), Err(io::Error::other("unreadable"))]);
    client.write_stream("object", source, TIMEOUT).await.unwrap_err();

    assert_eq!(client.read("object").await.unwrap().unwrap(), data(10));
}

#[tokio::test(start_paused = true)]
async fn read_stream_never_mixes_versions() {
    let mut cluster = cluster(5).await;
    let client = Client::new(cluster.configuration(), 3).unwrap();
    client.write_stream("object", stream::iter([Ok(data(10)), Ok(data(20))]), TIMEOUT).await.unwrap();
    let mut stripes = pin!(client.read_stream("object").await.unwrap().unwrap());
    assert_eq!(stripes.try_next().await.unwrap().unwrap(), data(10));

    client.write_stream("object", stream::iter([Ok(data(30)), Ok(data(40))]), TIMEOUT).await.unwrap();

    assert!(matches!(stripes.try_next().await, Err(Error::Overwritten(_))));
}

#[tokio::test(start_paused = true)]
async fn rejects_wrong_shard_counts() {
    let mut cluster = cluster(5).await;
    for data_shards in [0, 5, 6] {
        assert!(matches!(Client::new(cluster.configuration(), data_shards), Err(Error::Coding(_))));
    }

    let writer = Client::new(cluster.configuration(), 3).unwrap();
    writer.write("object", data(1_000)).await.unwrap();

    let reader = Client::new(cluster.configuration(), 2).unwrap();
    assert!(matches!(reader.read("object").await, Err(Error::WrongCode(_))));
}
