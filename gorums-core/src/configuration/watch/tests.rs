//! Tests for `Configuration::watch`, based on `TestConfigurationWatch` in Go Gorums.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::{FutureExt, Stream};
use tokio::time::advance;

use super::*;
use crate::configuration::{id, latency};
use crate::link::node::Node;

const MS: Duration = Duration::from_millis(1);

/// Creates nodes with ids from 1 up and these latencies in milliseconds.
fn nodes(latencies: &[u32]) -> Configuration {
    let nodes = Node::detached(latencies.len() as u32);
    nodes.iter().zip(latencies).for_each(|(node, &latency)| node.counters().record_latency(latency * MS));
    nodes
}

/// Records enough samples for the node's moving average to converge to `latency`.
fn set_latency(node: &Node, latency: Duration) {
    for _ in 0..200 {
        node.counters().record_latency(latency);
    }
}

fn fastest(count: usize) -> impl FnMut(&Configuration) -> Configuration + Send + Unpin {
    move |all| all.sorted_by(latency).take(count)
}

/// Waits for the next item, and panics if it takes more than a minute on the paused clock.
async fn next(watch: &mut (impl Stream<Item = Configuration> + Unpin)) -> Option<Configuration> {
    tokio::time::timeout(60_000 * MS, watch.next()).await.expect("timed out waiting for the next item")
}

fn ids(configuration: &Configuration) -> Vec<u32> {
    configuration.node_ids().map(u32::from).collect()
}

#[tokio::test(start_paused = true)]
async fn yields_immediately_and_then_only_when_nodes_or_order_change() {
    let all = nodes(&[30, 10, 20, 40, 50]);
    let mut watch = Configuration::watch(&all, 10 * MS, fastest(3));
    assert_eq!(ids(&watch.next().now_or_never().unwrap().unwrap()), [2, 3, 1]);

    advance(10 * MS).await;
    assert!(watch.next().now_or_never().is_none(), "nothing has changed");

    set_latency(&all.nodes()[4], 15 * MS);
    assert!(watch.next().now_or_never().is_none(), "the interval has not elapsed");
    advance(10 * MS).await;
    assert_eq!(ids(&watch.next().now_or_never().unwrap().unwrap()), [2, 5, 3]);

    set_latency(&all.nodes()[4], 5 * MS);
    let start = tokio::time::Instant::now();
    assert_eq!(ids(&next(&mut watch).await.unwrap()), [5, 2, 3], "a new order counts as a change");
    assert_eq!(start.elapsed(), 10 * MS, "the stream wakes after one interval");
}

#[tokio::test(start_paused = true)]
async fn slow_reader_gets_only_the_latest_configuration() {
    let all = nodes(&[10, 20, 30]);
    let derived = Arc::new(AtomicUsize::new(0));
    let counter = derived.clone();
    let mut derive = fastest(1);
    let mut watch = Configuration::watch(&all, 10 * MS, move |all| {
        counter.fetch_add(1, SeqCst);
        derive(all)
    });
    assert_eq!(ids(&next(&mut watch).await.unwrap()), [1]);

    set_latency(&all.nodes()[1], MS);
    advance(1_000 * MS).await;
    set_latency(&all.nodes()[2], MS / 2);
    advance(995 * MS).await;
    assert_eq!(
        ids(&watch.next().now_or_never().unwrap().unwrap()),
        [3],
        "node 2, which was briefly the fastest, is skipped"
    );

    advance(5 * MS).await;
    assert!(watch.next().now_or_never().is_none());
    assert_eq!(
        derived.load(SeqCst),
        2,
        "missed intervals count as one, and the next interval starts after that poll"
    );

    advance(5 * MS).await;
    assert!(watch.next().now_or_never().is_none());
    assert_eq!(derived.load(SeqCst), 3);
}

#[tokio::test(start_paused = true)]
async fn cancelled_wait_does_not_restart_interval() {
    let all = nodes(&[10, 20]);
    let mut watch = Configuration::watch(&all, 10 * MS, fastest(1));
    next(&mut watch).await.unwrap();

    set_latency(&all.nodes()[1], MS);
    for _ in 0..9 {
        assert!(watch.next().now_or_never().is_none());
        advance(MS).await;
    }
    assert!(watch.next().now_or_never().is_none());

    advance(MS).await;
    assert_eq!(ids(&watch.next().now_or_never().unwrap().unwrap()), [2]);
}

#[tokio::test(start_paused = true)]
async fn stream_ends_when_configuration_is_closed() {
    let all = nodes(&[10, 20]);
    let mut watch = Configuration::watch(&all, 3_600_000 * MS, fastest(1));
    next(&mut watch).await.unwrap();

    let (last, ()) = tokio::join!(next(&mut watch), all.close());
    assert!(last.is_none());
    assert!(watch.is_terminated());
    assert!(next(&mut watch).await.is_none(), "the stream stays terminated");

    let mut after_close = Configuration::watch(&all, MS, fastest(1));
    assert!(next(&mut after_close).await.is_none(), "a closed configuration yields nothing");
}

#[tokio::test(start_paused = true)]
async fn stream_keeps_source_nodes_open_but_not_derived_nodes() {
    let all = nodes(&[10, 20]);
    let pool = all.pool().clone();
    let directory = all.members().directory().unwrap().clone();
    let open = || directory.nodes().len();

    let mut watch = Configuration::watch(&all, MS, |all| all.take(1).extend([(7, "node7:1")]).unwrap());
    let first = next(&mut watch).await.unwrap();
    drop(all);
    assert_eq!(ids(&first), [1, 7]);
    assert_eq!(open(), 3);

    drop(first);
    assert_eq!(open(), 2, "the stream does not keep derived nodes open");

    pool.closing().cancel();
    assert!(next(&mut watch).await.is_none());
    assert_eq!(open(), 0, "a finished stream keeps no nodes open");
}

#[tokio::test(start_paused = true)]
async fn accepts_zero_and_maximum_intervals() {
    let all = nodes(&[10]);
    for interval in [Duration::ZERO, Duration::MAX] {
        let mut watch = Configuration::watch(&all, interval, |all| all.sorted_by(id));
        next(&mut watch).await.unwrap();
        assert!(tokio::time::timeout(100 * MS, watch.next()).await.is_err());
    }
}
