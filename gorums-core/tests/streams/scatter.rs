//! Uploads in which each node gets its own chunks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::stream::{self, Stream, StreamExt};
use gorums_core::testing::Traffic;
use gorums_core::{Code, NodeTarget, scatter};
use tokio::time::{Instant, sleep};

use crate::world::{Blobs, MIB, PUT, Part, SECOND, WAYS, World, cluster, part, put};

const SHARD: usize = MIB / 4;

/// Returns `count` stripes, in which the shard at index `i` is `len + i` bytes long.
fn stripes(count: u64, nodes: usize, len: usize) -> impl Stream<Item = Vec<Part>> {
    stream::iter(0..count).map(move |number| (0..nodes).map(|index| part(number, len + index)).collect())
}

fn received(blobs: &[Blobs]) -> Vec<u64> {
    blobs.iter().map(|blobs| blobs.received_bytes.swap(0, SeqCst)).collect()
}

#[tokio::test(start_paused = true)]
async fn chunks_are_assigned_in_configuration_order() {
    let (_cluster, nodes, blobs) = cluster::<3>().await;

    assert_eq!(put(&nodes, scatter(stripes(1_000, 3, 1))).all().await.unwrap(), 1_000);
    assert_eq!(received(&blobs), [1_000, 2_000, 3_000]);

    let reversed = nodes.sorted_by(|node| std::cmp::Reverse(node.id()));
    put(&reversed, scatter(stripes(10, 3, 1).map(Ok::<_, io::Error>))).order_key(1).all().await.unwrap();
    assert_eq!(received(&blobs), [30, 20, 10]);

    assert_eq!(put(&nodes, scatter(stripes(0, 3, 1))).all().await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn scatter_works_on_every_kind_of_link() {
    for &way in WAYS {
        let world = World::start(way).await;
        assert_eq!(put(&world.nodes, scatter(stripes(20, 1, SHARD))).all().await.unwrap(), 20);
        assert_eq!(NodeTarget::upload(&world.node, &PUT, scatter(stripes(3, 1, 1))).await.unwrap(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_stripe_fails_upload_on_every_node() {
    let (_cluster, nodes, blobs) = cluster::<3>().await;

    for (stripe, cause) in [
        (Ok(vec![part(1, 1)]), "1 chunks for 3 nodes"),
        (Ok(vec![part(1, 1); 4]), "4 chunks for 3 nodes"),
        (Ok(vec![part(1, 1), part(1, 5 * MIB), part(1, 1)]), "4194304"),
        (Err(io::Error::other("the disk is gone")), "the disk is gone"),
    ] {
        let late = stream::once(async {
            sleep(SECOND).await;
            stripe
        });
        let error = put(&nodes, scatter(stripes(1, 3, 1).map(Ok).chain(late))).first().await.unwrap_err();

        assert!(error.to_string().contains(cause), "{error}");
        for blobs in &blobs {
            assert_eq!(blobs.ends().await, [Code::Cancelled]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_node_misses_upload_when_several_pause_briefly() {
    let (cluster, nodes, blobs) = cluster::<6>().await;
    let heal = |id: u32| cluster.faults(id).set_link(SECOND / 500, 1_000_000_000);
    (1..=6).for_each(heal);

    let pauses = async {
        for id in [2, 3] {
            sleep(SECOND / 50).await;
            cluster.faults(id).set_both(Traffic::Hold);
            sleep(SECOND * 2 / 5).await;
            heal(id);
        }
    };
    let (result, ()) = tokio::join!(put(&nodes, scatter(stripes(120, 6, SHARD))).threshold(5), pauses);

    assert_eq!(result.unwrap(), 120);
    for (blobs, node) in blobs.iter().zip(&nodes) {
        assert_eq!(blobs.ends().await, [Code::Ok]);
        assert_eq!(node.stats().missed, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn hung_node_limits_read_ahead_until_it_is_left_behind() {
    let (_cluster, nodes, blobs) = cluster::<3>().await;
    blobs[2].paused.send_replace(true);

    let read = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let counted = read.clone();
    let source = stripes(100, 3, SHARD).inspect(move |_| _ = counted.fetch_add(1, SeqCst));
    let upload = tokio::spawn(put(&nodes, scatter(source)).majority());

    sleep(SECOND).await;
    assert!(read.load(SeqCst) as usize * SHARD < 12 * MIB, "{read:?}");

    assert_eq!(upload.await.unwrap().unwrap(), 100);
    assert!(start.elapsed() < 3 * SECOND, "{:?}", start.elapsed());

    blobs[2].paused.send_replace(false);
    assert_eq!(blobs[2].ends().await, [Code::Cancelled]);
    assert_eq!(nodes.iter().map(|node| node.stats().missed).collect::<Vec<_>>(), [0, 0, 1]);
}
