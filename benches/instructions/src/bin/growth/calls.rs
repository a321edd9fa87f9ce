//! Workloads in which one client makes many calls.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use gorums::testing::Network;
use gorums::{CallOptions, Configuration};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::Workload;
use crate::world::{CHUNKS, PAUSE, WorkClient, client, cluster, serve, server};

/// A payload large enough that a few hundred copies fill a flow-control window.
static LONG: [u8; 100_000] = [7; 100_000];

pub(crate) const WORKLOADS: &[Workload] = &[
    Workload { name: "calls in flight", size: 1_000, run: |calls| Box::pin(in_flight(calls)) },
    Workload { name: "calls that time out", size: 1_000, run: |calls| Box::pin(time_out(calls)) },
    Workload { name: "cancelled calls", size: 1_000, run: |calls| Box::pin(cancelled(calls)) },
    Workload { name: "waiting senders", size: 500, run: |senders| Box::pin(waiting_senders(senders)) },
    Workload { name: "uploads", size: 250, run: |calls| Box::pin(uploads(calls)) },
    Workload { name: "streaming calls", size: 250, run: |calls| Box::pin(streaming(calls)) },
    Workload { name: "order keys", size: 15, run: |keys| Box::pin(order_keys(keys)) },
];

async fn in_flight(calls: u32) {
    let (_, nodes) = cluster(3).await;
    let calls: JoinSet<_> = (0..calls).map(|_| nodes.pause(7).majority()).collect();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
}

async fn time_out(calls: u32) {
    let (_, nodes) = cluster(1).await;
    let calls: JoinSet<_> = (0..calls).map(|_| nodes.hold(7).all()).collect();
    assert!(calls.join_all().await.iter().all(Result::is_err));
}

async fn cancelled(calls: u32) {
    let (_, nodes) = cluster(1).await;
    let mut calls: Vec<_> = (0..calls).map(|_| nodes.hold(7).send()).collect();
    sleep(PAUSE).await;

    // Cancel the newest call first, so that each request is still waiting for its turn when it is cancelled.
    while calls.pop().is_some() {}
    nodes.echo(7).all().await.expect("the call should get its turn");
}

async fn waiting_senders(senders: u32) {
    let (_, nodes) = cluster(1).await;
    let message = || nodes.hang(Bytes::from_static(&[7; 1_000]));

    // Fill the server's flow-control window, and then the client's send queue.
    for _ in 0..3 {
        while nodes.hang(Bytes::from_static(&LONG)).send().is_ok() {}
        while message().send().is_ok() {}
        sleep(PAUSE).await;
    }

    let mut senders: JoinSet<_> = (0..senders).map(|_| message().queued()).collect();
    sleep(20 * PAUSE).await;
    assert!(senders.try_join_next().is_none(), "all senders should be waiting");
}

async fn uploads(calls: u32) {
    let (_, nodes) = cluster(1).await;
    let chunk = async |_| {
        sleep(PAUSE).await;
        Bytes::from_static(&[7; 1_000])
    };
    let calls: JoinSet<_> =
        (0..calls).map(|_| nodes.put(stream::iter(0..CHUNKS).then(chunk)).all()).collect();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
}

async fn streaming(calls: u32) {
    let (_, nodes) = cluster(1).await;
    let calls: JoinSet<_> = (0..calls).map(|_| nodes.watch(7).send().successes().count()).collect();
    assert!(calls.join_all().await.iter().all(|updates| *updates == CHUNKS));
}

async fn order_keys(keys: u32) {
    let network = Network::new();
    // Raise the stream limit, because the large run needs more streams than the default allows.
    serve(&network, 1, server().max_streams(256));
    let nodes = client(&network, 1).connect().await.expect("the server should be up");
    let with_key = |key| nodes.with_options(CallOptions::new().order_key(key));
    let ordered: Vec<Configuration> = (1..=keys as u8).map(with_key).collect();

    for _ in 0..10 {
        let calls: JoinSet<_> = ordered.iter().map(|nodes| nodes.echo(7).all()).collect();
        assert!(calls.join_all().await.iter().all(Result::is_ok));
    }
}
