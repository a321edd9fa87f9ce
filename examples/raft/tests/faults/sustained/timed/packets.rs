//! Runs processes in network namespaces, and has the kernel silently drop one node's packets.

use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{MS, SECOND, length, percentile, report};
use ::common::testing::namespace::{self, CLIENTS, Cuts, Hosts};
use raft::proto::{NodeStatus, PeerStatus};
use raft::{Client, Consistency};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

#[test]
#[ignore = "slow: runs for a fixed time, and needs root"]
fn black_holed_follower_does_not_disturb_cluster() {
    namespace::run("sustained::timed::packets::black_holed_follower_does_not_disturb_cluster", black_hole());
}

/// Waits for a confirmed leader, and returns its status.
async fn leader(client: &Client) -> NodeStatus {
    let search = async {
        loop {
            for id in 1..=3 {
                if let Ok(status) = client.status(id).await
                    && status.confirmed
                {
                    return status;
                }
            }
            sleep(20 * MS).await;
        }
    };
    timeout(30 * SECOND, search).await.expect("no leader was elected in time")
}

fn peer(status: &NodeStatus, id: u32) -> &PeerStatus {
    status.peers.iter().find(|peer| peer.node == id).unwrap()
}

/// The latencies of puts (index 0) and gets (index 1).
type Latencies = Arc<Mutex<[Vec<Duration>; 2]>>;

/// Alternates between puts and gets until `done` is set. Panics if a call fails.
async fn call(client: Client, number: u32, latencies: Latencies, done: Arc<AtomicBool>) {
    let key = format!("caller/{number}");
    for step in 0_u64.. {
        if done.load(Relaxed) {
            return;
        }

        let started = Instant::now();
        if step % 2 == 0 {
            client.put(key.clone(), step.to_string()).await.unwrap();
        } else {
            let found = client.get(key.clone(), Consistency::Linearizable).await.unwrap();
            assert_eq!(found.value.unwrap(), (step - 1).to_string());
        }
        latencies.lock().unwrap()[(step % 2) as usize].push(started.elapsed());

        sleep(10 * MS).await;
    }
}

async fn black_hole() {
    let hosts =
        Hosts::start(concat!(env!("CARGO_TARGET_TMPDIR"), "/packets"), 3, env!("CARGO_BIN_EXE_raft"), &[]);
    let client = Client::builder().nodes(hosts.nodes()).build().unwrap();
    client.put("up", "v").await.unwrap();

    let before = leader(&client).await;
    let hole = (1..=3).find(|id| *id != before.node).unwrap();
    let healthy = 6 - before.node - hole;

    let latencies = Latencies::default();
    let done = Arc::<AtomicBool>::default();
    let mut callers = JoinSet::new();
    for number in 0..4 {
        callers.spawn(call(client.clone(), number, latencies.clone(), done.clone()));
    }

    // Discard the warm-up, and then measure the baseline.
    sleep(SECOND).await;
    std::mem::take(&mut *latencies.lock().unwrap());
    sleep(length(3 * SECOND, 30 * SECOND)).await;
    let mut baseline = std::mem::take(&mut *latencies.lock().unwrap());

    hosts.cut(
        &[before.node, healthy, CLIENTS].iter().flat_map(|host| [(*host, hole), (hole, *host)]).collect(),
    );
    let started = Instant::now();
    let time = length(8 * SECOND, 180 * SECOND);
    let mut gap = 0;
    let mut status = before.clone();
    while started.elapsed() < time {
        sleep(20 * MS).await;
        status = client.status(before.node).await.unwrap();
        assert!(status.confirmed, "unexpected election: {status:?}");
        assert_eq!(status.term, before.term, "unexpected election: {status:?}");
        gap = gap.max(peer(&status, healthy).acknowledged_ms.unwrap());
    }
    let mut degraded = std::mem::take(&mut *latencies.lock().unwrap());

    let other = client.status(healthy).await.unwrap();
    assert_eq!(other.term, before.term, "unexpected election");
    assert_eq!(other.role, "follower", "unexpected election");

    // Confirm that the packets were really dropped.
    let silent = peer(&status, hole).acknowledged_ms.unwrap();
    assert!(silent > time.as_millis() as u64 - 1_000, "{status:?}");
    assert!(!peer(&status, hole).reachable, "{status:?}");
    assert!(gap < 500, "the healthy follower acknowledged nothing for {gap} ms");

    let mut figures =
        format!("{time:?}; no election; the healthy follower acknowledged at least every {gap} ms");
    for (index, name) in ["put", "get"].into_iter().enumerate() {
        let [baseline_p99, degraded_p99] =
            [&mut baseline, &mut degraded].map(|calls| percentile(&mut calls[index], 99));
        let ratio = degraded_p99.as_secs_f64() / baseline_p99.as_secs_f64();
        let calls = degraded[index].len();
        write!(
            figures,
            "; {calls} {name}s, p99 {baseline_p99:?} well, {degraded_p99:?} with the hole ({ratio:.2})"
        )
        .unwrap();

        // A short run on a busy machine has too few samples for a stable p99.
        assert!(ratio < length(4.0, 2.0), "{figures}");
    }

    hosts.cut(&Cuts::new());
    let healed = Instant::now();
    loop {
        let status = client.status(before.node).await.unwrap();
        assert_eq!(status.term, before.term, "the returning peer caused an election");
        if peer(&status, hole).acknowledged_ms.is_some_and(|ms| ms < 500) {
            break;
        }
        assert!(healed.elapsed() < 30 * SECOND, "the peer did not reconnect: {status:?}");
        sleep(20 * MS).await;
    }

    done.store(true, Relaxed);
    while let Some(caller) = callers.join_next().await {
        caller.unwrap();
    }
    report("packets that vanish", &format!("{figures}; the peer is back after {:?}", healed.elapsed()));
}
