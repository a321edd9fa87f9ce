//! When a peer's packets are silently dropped, the leader keeps its role and callers are unaffected.
//!
//! These tests run in real time, so that CPU time counts too. The in-memory links drop bytes without closing
//! connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{MS, SECOND, alone, length, percentile, report};
use gorums::testing::Traffic;
use gorums::{Next, ServerCall};
use raft::proto::AppendRequest;
use raft::testing::{Cluster, Links};
use raft::{Consistency, Defect};
use tokio::time::{Instant, sleep, timeout};

/// For each node, the time of its last heartbeat and the largest gap between heartbeats.
#[derive(Clone, Default)]
struct Gaps(Arc<Mutex<BTreeMap<u32, (Instant, Duration)>>>);

impl Gaps {
    fn record_heartbeat(&self, node: u32) {
        let mut gaps = self.0.lock().unwrap();
        let now = Instant::now();
        let (last, largest) = gaps.entry(node).or_insert((now, Duration::ZERO));
        *largest = (*largest).max(now - *last);
        *last = now;
    }

    fn reset(&self) {
        self.0.lock().unwrap().clear();
    }

    /// Returns the largest gap so far, including the time since the last heartbeat.
    fn largest(&self, node: u32) -> Duration {
        let gaps = self.0.lock().unwrap();
        gaps.get(&node).map_or(Duration::MAX, |(last, largest)| (*largest).max(last.elapsed()))
    }
}

async fn cluster(gaps: &Gaps, defect: Option<Defect>) -> Cluster {
    let gaps = gaps.clone();
    let builder = Cluster::builder(3).spare(1).options(move |mut options| {
        options.compact_every = 100_000;
        options.keep_entries = 0;
        match defect {
            Some(defect) => options.with_defect(defect),
            None => options,
        }
    });

    let builder = builder.server(move |id, server| {
        let gaps = gaps.clone();
        server.interceptor(move |call: ServerCall, next: Next| {
            // Heartbeats are short, because they carry no entries.
            if call.is::<AppendRequest>() && call.payload().len() < 100 {
                gaps.record_heartbeat(id);
            }
            next.run(call)
        })
    });
    builder.start().await
}

/// The call latencies recorded since the last `take`.
#[derive(Default)]
struct Latencies {
    puts: Mutex<Vec<Duration>>,
    gets: Mutex<Vec<Duration>>,
}

impl Latencies {
    fn take(&self) -> [Vec<Duration>; 2] {
        [&self.puts, &self.gets].map(|latencies| std::mem::take(&mut *latencies.lock().unwrap()))
    }
}

/// Spawns callers that alternate between puts and gets until `done` is set. They panic if a call fails.
fn callers(
    cluster: &Cluster,
    latencies: &Arc<Latencies>,
    done: &Arc<AtomicBool>,
) -> Vec<tokio::task::JoinHandle<()>> {
    let caller = |number: u32| {
        let client = cluster.client();
        let latencies = latencies.clone();
        let done = done.clone();
        tokio::spawn(async move {
            for step in 0_u64.. {
                if done.load(Relaxed) {
                    return;
                }

                let started = Instant::now();
                let key = format!("caller/{number}");
                if step % 2 == 0 {
                    client.put(key, step.to_string()).await.unwrap();
                    latencies.puts.lock().unwrap().push(started.elapsed());
                } else {
                    let found = client.get(key, Consistency::Linearizable).await.unwrap();
                    latencies.gets.lock().unwrap().push(started.elapsed());
                    assert_eq!(found.value.unwrap(), (step - 1).to_string());
                }
                sleep(5 * MS).await;
            }
        })
    };

    (0..8).map(caller).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn black_holed_follower_does_not_affect_leader_or_callers() {
    const PUT_AND_GET: [&str; 2] = ["put", "get"];

    let _alone = alone().await;
    let gaps = Gaps::default();
    let mut cluster = cluster(&gaps, None).await;
    let leader = cluster.leader().await;
    let hole = cluster.follower().await;
    let healthy = 6 - leader - hole;

    // Write 64 MiB of data for the snapshot.
    let client = cluster.client();
    for block in 0..1024 {
        client.put(format!("block/{block}"), vec![b'x'; 64 << 10]).await.unwrap();
    }
    client.compact().await.unwrap();
    cluster.caught_up(hole).await;
    cluster.caught_up(healthy).await;

    let latencies = Arc::<Latencies>::default();
    let done = Arc::<AtomicBool>::default();
    let callers = callers(&cluster, &latencies, &done);

    // Discard the warm-up, and then measure the baseline.
    sleep(SECOND).await;
    latencies.take();
    let term = cluster.node(leader).status().term;
    sleep(length(3 * SECOND, 30 * SECOND)).await;
    let mut baseline = latencies.take();

    cluster.links().set_around(hole, Traffic::Drop);
    gaps.reset();
    let fault_start = Instant::now();
    let duration = length(10 * SECOND, 180 * SECOND);
    sleep(duration / 2).await;
    let mut degraded = latencies.take();
    let without_snapshot = gaps.largest(healthy);

    // During the second half, the leader also sends a 64 MiB snapshot to a new learner.
    gaps.reset();
    cluster.start(4).await;
    let sent = Instant::now();
    let learner = cluster.client();
    let added = timeout(60 * SECOND, learner.add_learner(4, Links::address(4)));

    // The call may time out before the snapshot arrives, so retry it.
    let mut added = Box::pin(added);
    let joined = loop {
        tokio::select! {
            result = &mut added => if result.unwrap().is_ok() { break sent.elapsed() },
            () = sleep(60 * SECOND) => panic!("the snapshot did not arrive"),
        }
        added = Box::pin(timeout(60 * SECOND, learner.add_learner(4, Links::address(4))));
    };

    // Poll the learner's status, because it shows the snapshot slightly later than the leader's status does.
    let by_snapshot = async {
        while cluster.node(4).status().purged <= 1024 {
            sleep(MS).await;
        }
    };
    let by_snapshot = timeout(10 * SECOND, by_snapshot).await;
    assert!(by_snapshot.is_ok(), "the learner did not get a snapshot: {:?}", cluster.node(4).status());
    let with_snapshot = [gaps.largest(healthy), gaps.largest(4)];
    let mut during_snapshot = latencies.take();

    sleep((fault_start + duration).saturating_duration_since(Instant::now())).await;
    done.store(true, Relaxed);
    for caller in callers {
        caller.await.unwrap();
    }

    // Measure again without callers, because their reads trigger extra heartbeats.
    gaps.reset();
    sleep(3 * SECOND).await;
    let idle = gaps.largest(healthy);
    assert!((50 * MS..500 * MS).contains(&idle), "{idle:?}");

    let status = cluster.node(leader).status();
    assert_eq!(status.term, term, "unexpected election");
    assert_eq!(status.role, "leader", "unexpected election");
    assert!(status.confirmed, "unexpected election");
    assert_eq!(cluster.node(healthy).status().term, term);
    let gap = without_snapshot.max(with_snapshot[0]).max(with_snapshot[1]);
    assert!(gap < 500 * MS, "{gap:?}");

    let mut figures = format!(
        "{duration:?}; no election; largest gap between heartbeats {without_snapshot:?}, {idle:?} without load, and while a snapshot of 64 MiB was \
         sent ({joined:?}) {:?} at the healthy follower and {:?} at the receiver",
        with_snapshot[0], with_snapshot[1]
    );
    for (index, call) in PUT_AND_GET.into_iter().enumerate() {
        let p99 = [&mut baseline, &mut degraded, &mut during_snapshot]
            .map(|calls| percentile(&mut calls[index], 99));
        let ratio = p99[1].as_secs_f64() / p99[0].as_secs_f64();
        figures.extend([
            format!("; {call} p99 {:?} well, {:?} with the hole ({ratio:.2}), ", p99[0], p99[1]),
            format!("{:?} with both", p99[2]),
        ]);

        // A short run on a busy machine has too few samples for a stable p99.
        assert!(ratio < length(4.0, 2.0), "{figures}");
    }

    report("a black hole", &figures);

    cluster.links().set_around(hole, Traffic::Forward);
    cluster.caught_up(hole).await;
    assert_eq!(cluster.node(leader).status().term, term, "the returning peer caused an election");
    cluster.finish().await;
}

/// A negative control: if each message waits for the reply to the previous one, the leader loses its role.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn leader_with_serial_sends_loses_leadership() {
    let _alone = alone().await;
    let cluster = cluster(&Gaps::default(), Some(Defect::SerialSends)).await;
    let leader = cluster.leader().await;
    let term = cluster.node(leader).status().term;
    let client = cluster.client();
    let hole = cluster.follower().await;

    cluster.links().set_around(hole, Traffic::Drop);
    let started = Instant::now();
    let writing = tokio::spawn(async move {
        loop {
            // Some of these writes are expected to fail.
            let _ = client.put("k", "v").await;
            sleep(10 * MS).await;
        }
    });

    let deposed = async {
        loop {
            let status = cluster.node(leader).status();
            if status.term != term || !status.confirmed {
                return;
            }
            sleep(10 * MS).await;
        }
    };
    timeout(20 * SECOND, deposed).await.expect("the leader kept its role despite the defect");
    report("a black hole with serial sends", &format!("the leader fell after {:?}", started.elapsed()));

    writing.abort();
    cluster.finish().await;
}
