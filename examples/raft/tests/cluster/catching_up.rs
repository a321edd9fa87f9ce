//! Tests followers that are far behind, using the default limits of `raft serve`.

use crate::common::{MS, SECOND, report};
use gorums::testing::Traffic;
use raft::testing::Cluster;
use tokio::time::{Instant, sleep, timeout};

/// The maximum size of a value.
const MIB: u32 = 1 << 20;

/// Checks that a restarted follower catches up on `values` maximum-size values over a link of `rate` bytes
/// per second.
///
/// This may take one second longer than the transfer itself, because openraft backs off for that long if an
/// attempt fails just before the follower reconnects.
async fn catch_up(values: u32, rate: u32) {
    let mut cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    let leader = cluster.leader().await;
    let away = cluster.follower().await;
    cluster.stop(away).await;
    for number in 0..values {
        client.put(format!("k{number}"), vec![b'x'; MIB as usize]).await.unwrap();
    }
    let term = cluster.node(leader).status().term;

    cluster.start(away).await;
    cluster.links().link(leader, away).unwrap().set_both(Traffic::Limit(rate));

    let is_connected = || {
        let status = cluster.node(leader).status();
        status.peers.iter().any(|peer| peer.node == away && peer.reachable)
    };
    let connected = async {
        while !is_connected() {
            sleep(MS).await;
        }
    };
    timeout(10 * SECOND, connected).await.expect("the leader did not reconnect");

    let started = Instant::now();
    cluster.caught_up(away).await;
    let took = started.elapsed();
    assert_eq!(cluster.node(leader).status().term, term, "late heartbeats caused an election");
    cluster.finish().await;

    let at_best = SECOND * values * MIB / rate;
    report("catching up", &format!("{values} MiB at {} MiB/s in {took:?}, {at_best:?} at best", rate >> 20));
    assert!(took < at_best * 11 / 10 + SECOND, "{took:?} instead of {at_best:?}");
}

#[tokio::test(start_paused = true)]
async fn large_values_replicate_at_link_speed() {
    catch_up(10, 1 << 20).await;
    catch_up(30, 16 << 20).await;
}

/// With one of the three nodes dead, every write needs the follower that has just restarted.
#[tokio::test(start_paused = true)]
async fn writes_continue_with_follower_that_was_behind() {
    let mut cluster = Cluster::builder(3).start().await;
    let client = cluster.client();
    let leader = cluster.leader().await;
    let away = cluster.follower().await;
    cluster.stop(away).await;
    for number in 0..30 {
        client.put(format!("k{number}"), vec![b'x'; MIB as usize]).await.unwrap();
    }

    cluster.kill(6 - leader - away).await;
    cluster.start(away).await;

    let started = Instant::now();
    client.put("after", "v").await.unwrap();
    assert!(started.elapsed() < 3 * SECOND + 100 * MS, "{:?}", started.elapsed());
    cluster.finish().await;
}
