//! Heartbeats do not wait for snapshots, because they use a separate order key.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{MS, SECOND, report};
use gorums::{Next, ServerCall};
use raft::Defect;
use raft::proto::{AppendRequest, SnapshotChunk};
use raft::testing::{Cluster, Links};
use tokio::time::{Instant, sleep, timeout};

/// How long the receiver takes to process each snapshot chunk.
const CHUNK_TIME: Duration = Duration::from_secs(3);

/// The id of the node that joins from a snapshot.
const FRESH: u32 = 4;

/// The kind of message that a node received.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sent {
    Heartbeat,
    Chunk,
}

/// Returns the longest gap between heartbeats at a node that is slowly receiving a snapshot.
async fn longest_silence(defect: Option<Defect>) -> Duration {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let log = sent.clone();
    let builder = Cluster::builder(3).spare(1).options(move |mut options| {
        options.compact_every = 100;
        options.keep_entries = 10;
        match defect {
            Some(defect) => options.with_defect(defect),
            None => options,
        }
    });

    let builder = builder.server(move |id, server| {
        let log = log.clone();
        server.interceptor(move |call: ServerCall, next: Next| {
            let log = log.clone();
            async move {
                let is_chunk = call.is::<SnapshotChunk>();
                if is_chunk {
                    log.lock().unwrap().push((id, Sent::Chunk, Instant::now()));
                    // Sleep while holding the turn, so that later calls with the same order key have to wait.
                    sleep(CHUNK_TIME).await;
                } else if call.is::<AppendRequest>() && call.payload().len() < 100 {
                    // Heartbeats are short, because they carry no entries.
                    log.lock().unwrap().push((id, Sent::Heartbeat, Instant::now()));
                }
                next.run(call).await
            }
        })
    });

    let mut cluster = builder.start().await;
    let client = cluster.client();
    let leader = cluster.node(cluster.leader().await).clone();

    // Purge the log, so that the new node needs a snapshot.
    let purge = async {
        while leader.status().purged < 100 {
            client.put("k", "more").await.unwrap();
        }
    };
    timeout(30 * SECOND, purge).await.expect("the log was not purged");

    cluster.start(FRESH).await;
    client.add_learner(FRESH, Links::address(FRESH)).await.unwrap();
    cluster.caught_up(FRESH).await;

    let now = Instant::now();
    let messages: Vec<_> = sent.lock().unwrap().iter().filter(|(id, ..)| *id == FRESH).copied().collect();
    let (.., first_chunk) =
        *messages.iter().find(|(_, kind, _)| *kind == Sent::Chunk).expect("no snapshot was sent");
    let heartbeats = messages
        .iter()
        .filter(|(_, kind, at)| *kind == Sent::Heartbeat && *at > first_chunk)
        .map(|(.., at)| *at);
    let times: Vec<_> = std::iter::once(first_chunk).chain(heartbeats).chain([now]).collect();

    cluster.finish().await;
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn slow_snapshot_does_not_delay_heartbeats() {
    let silence = longest_silence(None).await;
    report("heartbeats beside a slow snapshot", &format!("at most {silence:?} apart"));
    assert!(silence < 500 * MS, "{silence:?}");
}

/// A negative control: if all messages share one order key, heartbeats wait behind snapshot chunks.
#[tokio::test(start_paused = true)]
async fn slow_snapshot_delays_heartbeats_with_single_order_key() {
    let silence = longest_silence(Some(Defect::OneOrder)).await;
    report("heartbeats behind a slow snapshot", &format!("up to {silence:?} apart"));
    assert!(silence > SECOND, "{silence:?}");
}
