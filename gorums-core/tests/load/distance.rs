//! Links with high latency, low bandwidth, or both.

use futures_util::future::join_all;
use gorums_core::Server;
use gorums_core::testing::{Network, Traffic};
use tokio::time::sleep;

use crate::world::{Counts, Log, MS, Outcome, SECOND, SERIAL, WHOLE_RUN, World, call};

const VALUE: usize = 64 << 10;

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn saturated_link_keeps_its_goodput() {
    let nodes = World::linked([20; 3], 100).client().await;
    let log = Log::new();
    log.offer(1.5 * 190.0, 60, None, || call(&nodes, &SERIAL, 0, VALUE)).await;

    eprintln!("of 11,400 possible: {:?}", log.counts(0..60));
    assert!(log.counts(0..60).succeeded >= 11_400 * 9 / 10);
}

/// Returns the MB/s that one client sends to one node over a 1 Gbit/s link with an 80 ms round trip.
async fn throughput_of_distant_link(lean_frames: bool) -> usize {
    // Together, the callers have more than the link's bandwidth-delay product of 10 MB in flight.
    const CALLERS: usize = 256;
    const WARM_UP_SECONDS: u32 = 2;
    const MEASURED_SECONDS: u32 = 4;

    let world = World::with_servers(Network::new(), 1, || Server::builder().lean_frames(lean_frames));
    world.links[0].set_link(80 * MS, 1_000_000_000);
    let nodes = world.client().await;

    let callers = join_all((0..CALLERS).map(|_| async {
        loop {
            call(&nodes, &SERIAL, 0, VALUE).all().await.unwrap();
        }
    }));
    let measurement = async {
        sleep(WARM_UP_SECONDS * SECOND).await;
        let before = world.handled()[0];
        sleep(MEASURED_SECONDS * SECOND).await;
        world.handled()[0] - before
    };

    let handled = tokio::select! {
        handled = measurement => handled,
        _ = callers => unreachable!("the callers never stop"),
    };
    handled * VALUE / MEASURED_SECONDS as usize / 1_000_000
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn lean_frames_fill_distant_link_that_fixed_window_cannot() {
    let growing = throughput_of_distant_link(true).await;
    let fixed = throughput_of_distant_link(false).await;

    eprintln!("with lean frames: {growing} MB/s, without: {fixed} MB/s");
    assert!(growing >= 120, "the link carries 125 MB/s");
    assert!(fixed <= 53, "a 4 MiB window allows 52 MB/s");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn distant_nodes_miss_no_calls() {
    for (round_trips, rate) in [([2, 2, 150], 50e6), ([2, 80, 150], 80e6)] {
        let world = World::linked(round_trips, 1_000);
        let nodes = world.client().await;
        let log = Log::new();
        log.offer(rate / VALUE as f64, 6, None, || call(&nodes, &SERIAL, 0, VALUE)).await;
        sleep(5 * SECOND).await;

        let latencies = log.latencies(Outcome::Ok, WHOLE_RUN);
        let p99 = latencies[latencies.len() * 99 / 100];
        eprintln!("{round_trips:?}: p99 {p99:?}");
        log.assert_no_errors(WHOLE_RUN);
        assert_eq!(world.handled(), [latencies.len(); 3]);
        assert!(p99 < 400 * MS);
        assert!(nodes.nodes()[2].stats().window > nodes.nodes()[0].stats().window);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn distant_node_receives_entire_burst() {
    let world = World::linked([2, 2, 150], 1_000);
    let nodes = world.client().await;
    let log = Log::new();
    join_all((0..48).map(|_| log.clone().run(call(&nodes, &SERIAL, 0, 1 << 20)))).await;
    sleep(5 * SECOND).await;

    assert_eq!(world.handled(), [48; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn hung_nearby_node_pauses_calls_only_briefly() {
    let world = World::new(3);
    let nodes = world.client().await;
    let log = Log::new();
    world.links[2].set_both(Traffic::StopReading);
    log.offer(500.0, 2, None, || call(&nodes, &SERIAL, 0, VALUE)).await;

    assert!(nodes.nodes()[2].stats().missed > 0);
    assert!(log.latencies(Outcome::Ok, WHOLE_RUN).pop().unwrap() < 150 * MS);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn heartbeats_overtake_bulk_data_on_slow_link() {
    let nodes = World::linked([20; 3], 20).client().await;
    let bulk = Log::new();
    let beats = Log::new();
    tokio::join!(
        bulk.offer(0.75, 10, None, || call(&nodes, &SERIAL, 0, 3 << 20)),
        beats.offer(20.0, 10, None, || call(&nodes, &SERIAL, 0, 0).order_key(1))
    );

    let slowest = beats.latencies(Outcome::Ok, WHOLE_RUN).pop().unwrap();
    eprintln!("the slowest heartbeat: {slowest:?}");
    assert!(slowest < 100 * MS);
    assert_eq!(bulk.counts(WHOLE_RUN), Counts { succeeded: 6, rejected: 0, failed: 0 });
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_link_that_makes_progress_is_not_declared_dead() {
    let network = Network::new();
    let world = World::on(network.clone(), 1);
    world.links[0].set_link(20 * MS, 128_000);

    // A large network buffer absorbs the whole request, so the sender cannot tell from its own writes whether
    // the link is making progress.
    network.between("client", "0").set_both(Traffic::Delay(MS));
    let nodes = gorums_core::Configuration::builder()
        .nodes(["0"])
        .connector(network.from("client"))
        .connect()
        .await
        .unwrap();

    call(&nodes, &SERIAL, 0, 448_000).timeout(120 * SECOND).all().await.unwrap();

    assert_eq!(world.handled()[0], 1);
    assert_eq!(nodes.nodes()[0].stats().connections, 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn stream_with_backlog_is_replaced_without_losing_calls() {
    // Servers that may still learn a cluster id are accepted by a client that has one.
    let no_id_yet = tokio::sync::watch::Sender::new(None);
    let world =
        World::with_servers(Network::new(), 3, || Server::builder().cluster_id_from(no_id_yet.subscribe()));
    for link in &world.links {
        link.set_link(20 * MS, 2_000_000);
    }

    let nodes = world.client().await;
    let send = || call(&nodes, &SERIAL, 1_000, 3 << 20).timeout(120 * SECOND).send();
    let backlog = [(); 3].map(|()| send());
    sleep(SECOND).await;

    // Changing the cluster id retires the streams, just as a GOAWAY does.
    nodes.set_cluster_id(gorums_core::ClusterId::random());

    for replies in backlog {
        replies.all().await.unwrap();
    }
    assert_eq!(nodes.nodes()[0].stats().connections, 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn node_identity_arrives_in_first_round_trip() {
    let world = World::linked([100; 3], 1_000);
    let start = tokio::time::Instant::now();
    let nodes = world.client().await;
    assert!(nodes.iter().all(|node| node.identity().is_some()));

    call(&nodes, &SERIAL, 0, 0).all().await.unwrap();
    assert_eq!(start.elapsed().as_millis() / 100, 2);
}
