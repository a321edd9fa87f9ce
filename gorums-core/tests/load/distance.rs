//! Links with high latency, low bandwidth, or both.

use futures_util::future::join_all;
use gorums_core::testing::Traffic;
use tokio::time::sleep;

use crate::world::{Log, MS, Outcome, SECOND, SERIAL, World, call};

const VALUE: usize = 64 << 10;

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_full_link_carries_calls_that_succeed() {
    let (nodes, log) = (World::linked([20; 3], 100).client().await, Log::new());
    log.offer(1.5 * 190.0, 60, None, || call(&nodes, &SERIAL, 0, VALUE)).await;

    eprintln!("of 11,400 possible: {:?}", log.counts(0..60));
    assert!(log.counts(0..60)[0] >= 11_400 * 9 / 10);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn far_nodes_miss_nothing() {
    for (round_trips, rate) in [([2, 2, 150], 50e6), ([2, 80, 150], 80e6)] {
        let world = World::linked(round_trips, 1_000);
        let (nodes, log) = (world.client().await, Log::new());
        log.offer(rate / VALUE as f64, 6, None, || call(&nodes, &SERIAL, 0, VALUE)).await;
        sleep(5 * SECOND).await;

        let latencies = log.latencies(Outcome::Ok, 0..99);
        let p99 = latencies[latencies.len() * 99 / 100];
        eprintln!("{round_trips:?}: p99 {p99:?}");
        assert_eq!(log.counts(0..99)[1..], [0, 0]);
        assert_eq!(world.handled(), [latencies.len(); 3]);
        assert!(p99 < 400 * MS);
        assert!(nodes.nodes()[2].stats().window > nodes.nodes()[0].stats().window);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_far_node_gets_all_of_a_burst() {
    let world = World::linked([2, 2, 150], 1_000);
    let (nodes, log) = (world.client().await, Log::new());
    join_all((0..48).map(|_| log.clone().run(call(&nodes, &SERIAL, 0, 1 << 20)))).await;
    sleep(5 * SECOND).await;

    assert_eq!(world.handled(), [48; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_near_node_that_hangs_pauses_calls_briefly() {
    let world = World::new(3);
    let (nodes, log) = (world.client().await, Log::new());
    world.links[2].set_both(Traffic::StopReading);
    log.offer(500.0, 2, None, || call(&nodes, &SERIAL, 0, VALUE)).await;

    assert!(nodes.nodes()[2].stats().missed > 0);
    assert!(log.latencies(Outcome::Ok, 0..99).pop().unwrap() < 150 * MS);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn heartbeats_pass_bulk_on_a_narrow_link() {
    let nodes = World::linked([20; 3], 20).client().await;
    let (bulk, beats) = (Log::new(), Log::new());
    tokio::join!(
        bulk.offer(0.75, 10, None, || call(&nodes, &SERIAL, 0, 3 << 20)),
        beats.offer(20.0, 10, None, || call(&nodes, &SERIAL, 0, 0).order_key(1))
    );

    let slowest = beats.latencies(Outcome::Ok, 0..99).pop().unwrap();
    eprintln!("the slowest heartbeat: {slowest:?}");
    assert!(slowest < 100 * MS && bulk.counts(0..99) == [6, 0, 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_link_that_makes_progress_is_alive() {
    let network = gorums_core::testing::Network::new();
    let world = World::on(network.clone(), 1);
    world.links[0].set_link(20 * MS, 128_000);

    // A deep buffer absorbs the whole request, so the sender cannot see any progress in its own writes.
    network.between("client", "0").set_both(Traffic::Delay(MS));
    let nodes = gorums_core::Configuration::builder()
        .nodes(["0"])
        .connector(network.from("client"))
        .connect()
        .await
        .unwrap();

    call(&nodes, &SERIAL, 0, 448_000).timeout(120 * SECOND).all().await.unwrap();

    assert_eq!((world.handled()[0], nodes.nodes()[0].stats().connections), (1, 1));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_stream_with_a_backlog_is_replaced_without_loss() {
    let nodes = World::linked([20; 3], 2).client().await;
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
async fn the_identity_of_a_node_comes_with_the_first_round_trip() {
    let (world, start) = (World::linked([100; 3], 1_000), tokio::time::Instant::now());
    let nodes = world.client().await;
    assert!(nodes.iter().all(|node| node.identity().is_some()));

    call(&nodes, &SERIAL, 0, 0).all().await.unwrap();
    assert_eq!(start.elapsed().as_millis() / 100, 2);
}
