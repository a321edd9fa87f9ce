//! Kills (SIGKILL) and stops (SIGSTOP) real processes that use real disks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::cluster::{Process, Processes};
use crate::common::{MS, SECOND, alone, length, report};
use crate::load::Load;
use gorums::ErrorClass;
use raft::proto::{GetRequest, KvNodeClient};
use raft::{Client, Consistency};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

fn client(cluster: &Processes, timeout: Duration) -> Client {
    let nodes = (1..).zip(cluster.addresses.iter().take(3).cloned());
    Client::builder().nodes(nodes).timeout(timeout).build().unwrap()
}

/// Repeatedly kills all nodes at the same time, while writes are in progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn no_acknowledged_write_is_lost_when_all_nodes_are_killed() {
    const WRITERS: usize = 16;

    let _alone = alone().await;
    let rounds = length(3, 50);
    let mut cluster = Processes::start("kill-all", 3, 0, |_| Vec::new());
    let acknowledged: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();
    let mut total = 0;
    let mut slowest = Duration::ZERO;
    for round in 0..rounds {
        let store = client(&cluster, 20 * SECOND);
        // Wait until the cluster is up.
        store.put("up", "v").await.unwrap();

        let first = (round + 1) * 1_000_000;
        let mut writers = tokio::task::JoinSet::new();
        for (key, acknowledged) in acknowledged.iter().cloned().enumerate() {
            let store = store.clone();
            writers.spawn(async move {
                for number in first.. {
                    if store.put(format!("k{key}"), number.to_string()).await.is_ok() {
                        acknowledged.store(number, Relaxed);
                    }
                }
            });
        }

        let written =
            || acknowledged.iter().map(|last| (last.load(Relaxed) + 1).saturating_sub(first)).sum::<u64>();
        tokio::task::block_in_place(|| {
            crate::cluster::eventually("100 writes", || (written() > 100).then_some(()));
        });
        sleep(MS * (300 + 37 * (round as u32 % 10))).await;

        for id in 1..=3 {
            cluster.kill(id);
        }
        writers.shutdown().await;
        total += written();

        let started = Instant::now();
        for id in 1..=3 {
            cluster.spawn(id);
        }
        let after = client(&cluster, 20 * SECOND);
        for (key, acknowledged) in acknowledged.iter().enumerate() {
            let acknowledged = acknowledged.load(Relaxed);
            let found = after.get(format!("k{key}"), Consistency::Linearizable).await.unwrap().value;
            let found = found.map_or(0, |value| std::str::from_utf8(&value).unwrap().parse::<u64>().unwrap());
            assert!(
                found >= acknowledged,
                "round {round}: {acknowledged} was acknowledged, but the store has {found}"
            );
        }
        slowest = slowest.max(started.elapsed());
    }

    report(
        "kill -9 of all nodes",
        &format!("{rounds} times, {total} acknowledged writes, none lost; back within {slowest:?}"),
    );
    assert!(total > 100 * rounds, "{total} writes in {rounds} rounds");
}

/// Returns the CPU time that a process has used, in seconds.
fn processor_time(process: &Process) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.child.id())).unwrap();
    // The process name may contain spaces, so count the fields that follow it. The 12th and 13th are the user
    // and system times, in hundredths of a second.
    let fields: Vec<_> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    [fields[11], fields[12]].iter().map(|ticks| ticks.parse::<f64>().unwrap() / 100.0).sum()
}

#[cfg(target_os = "linux")]
mod timed {
    use super::*;

    /// Sends 200 gets per second to a leader whose followers are stopped, and checks its CPU use and backlog.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow: runs for a fixed time"]
    async fn unconfirmed_gets_use_little_cpu() {
        const RATE: u32 = 200;

        let _alone = alone().await;
        let cluster = Processes::start("hang", 3, 0, |_| Vec::new());
        let store = client(&cluster, 20 * SECOND);
        store.put("k", "v").await.unwrap();
        let leader = tokio::task::block_in_place(|| cluster.leader());
        let followers: Vec<_> = (1..=3).filter(|id| *id != leader).collect();

        let process = |id: usize| cluster.running[id - 1].as_ref().unwrap();
        let health =
            || crate::cluster::http(&cluster.http_addresses[leader - 1], "/health").map(|(code, _)| code);
        let waiting = || {
            let metrics = crate::cluster::http(&cluster.http_addresses[leader - 1], "/metrics").unwrap().1;
            let line = metrics.lines().find_map(|line| line.strip_prefix("raft_waiting_calls ")).unwrap();
            line.parse::<u32>().unwrap()
        };

        for id in &followers {
            process(*id).signal("STOP");
        }
        let stopped = Instant::now();
        tokio::task::block_in_place(|| {
            crate::cluster::eventually("not healthy", || health().filter(|code| *code == 503))
        });
        let noticed = stopped.elapsed();
        assert!((700 * MS..2 * SECOND).contains(&noticed), "{noticed:?}");

        // Use a long client timeout, so that the node's own 5 s limit is what ends these gets.
        let connections = gorums::Configuration::builder().timeout(20 * SECOND);
        let to_leader =
            connections.node(leader as u32, cluster.addresses[leader - 1].clone()).connect().await.unwrap();

        let time = length(6 * SECOND, 30 * SECOND);
        let started = Instant::now();
        let cpu_before = processor_time(process(leader));
        let mut ticks = tokio::time::interval(SECOND / RATE);
        let mut gets = tokio::task::JoinSet::new();
        let mut most_waiting = 0;
        for number in 0.. {
            ticks.tick().await;
            if started.elapsed() > time {
                break;
            }

            let get = to_leader.nodes()[0].get(GetRequest { key: "k".into(), ..GetRequest::default() });
            let started = Instant::now();
            let get = get.timeout(5 * SECOND).send();
            gets.spawn(async move {
                let failed = get.await.unwrap_err();
                (failed.class(), started.elapsed())
            });

            if number % RATE == 0 {
                most_waiting = most_waiting.max(tokio::task::block_in_place(waiting));
            }
        }
        let cpu_share = (processor_time(process(leader)) - cpu_before) / started.elapsed().as_secs_f64();

        while let Some(ended) = gets.join_next().await {
            let (class, took) = ended.unwrap();
            assert_eq!(class, ErrorClass::Transient);
            assert!((4_800 * MS..5_200 * MS).contains(&took), "{took:?}");
        }
        assert!(
            (RATE * 4..=RATE * 5 * 11 / 10).contains(&most_waiting),
            "{most_waiting} calls waited concurrently"
        );
        assert!(cpu_share < 1.0, "{cpu_share} of a core");

        for id in &followers {
            process(*id).signal("CONT");
        }
        let healed = Instant::now();
        tokio::task::block_in_place(|| {
            crate::cluster::eventually("no calls are waiting", || (waiting() == 0).then_some(()));
        });
        store.get("k", Consistency::Linearizable).await.unwrap();
        assert!(healed.elapsed() < 5 * SECOND, "{:?}", healed.elapsed());

        report(
            "gets without a quorum",
            &format!(
                "{RATE}/s for {time:?}: noticed after {noticed:?}; at most {most_waiting} waited; {cpu_share:.3} of a core; well \
             {:?} after the followers",
                healed.elapsed()
            ),
        );
    }
}

/// Kills, pauses and restarts leaders and followers at random, and checks the clients' history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn history_is_linearizable_under_kills_and_pauses() {
    let _alone = alone().await;
    let time = std::env::var("GORUMS_SECONDS").ok().and_then(|seconds| seconds.parse().ok());
    let time = time.map_or(length(10 * SECOND, 600 * SECOND), Duration::from_secs);
    let mut cluster = Processes::start("kill-one", 3, 0, |_| {
        ["--election-timeout", "500ms", "--compact-every", "500"].map(str::to_owned).into()
    });
    client(&cluster, 20 * SECOND).put("up", "v").await.unwrap();

    let load = Load::new(5);
    let Load { history, started, .. } = load.clone();
    let clients: Vec<_> = (1..=5)
        .map(|number| tokio::spawn(crate::load::run(client(&cluster, 2 * SECOND), number, load.clone())))
        .collect();

    let mut rng = SmallRng::seed_from_u64(9);
    let mut kills = 0;
    let mut stops = 0;
    while started.elapsed() < time {
        sleep(MS * rng.random_range(500..1_500)).await;
        let leader = tokio::task::block_in_place(|| cluster.leader());
        let victim = if rng.random_bool(0.6) { leader } else { rng.random_range(1..=3) };

        if rng.random_bool(0.6) {
            kills += 1;
            cluster.kill(victim);
            sleep(MS * rng.random_range(0..1_500)).await;
            tokio::task::block_in_place(|| cluster.spawn(victim));
        } else {
            stops += 1;
            cluster.running[victim - 1].as_ref().unwrap().signal("STOP");
            sleep(MS * rng.random_range(200..2_000)).await;
            cluster.running[victim - 1].as_ref().unwrap().signal("CONT");
        }
    }

    sleep(SECOND).await;
    load.done.store(true, Relaxed);
    for client in clients {
        client.await.unwrap();
    }
    load.read_back(&client(&cluster, 20 * SECOND)).await;

    history.check().unwrap();
    let operations = history.len();
    let unknown = history.ambiguous();
    report(
        "processes that are killed",
        &format!(
            "{kills} kills and {stops} stops in {time:?}: {operations} operations, of which {unknown} have an unknown \
             outcome; all linearizable"
        ),
    );
    assert!(operations > 50 * time.as_secs() as usize / 2, "{operations} operations");
}
