//! Tests nodes that receive more calls than they can answer. The nodes can answer 200 calls per second in
//! total, or 200 per client if the handlers hold their turn.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::quorum::{majority, per_set};
use gorums_core::testing::Traffic;
use gorums_core::{NodeErrorKind, NodeTarget, Retry, Stage};
use tokio::time::{sleep, timeout};

use crate::world::{
    Counts, Kind, Log, MS, Outcome, PARALLEL, SECOND, SERIAL, SHARED, WHOLE_RUN, Work, World, call,
};

/// Overloads the nodes for at least 70 s, and then reduces the load to half their capacity. At that rate, a
/// queue that holds almost one timeout's worth of work drains within two timeouts.
async fn overload(size: usize, clients: u64, (method, millis): (&'static Kind, u32), rate: f64) {
    let world = World::new(size);
    let capacity = if method.name() == SERIAL.name() { 200 * clients as usize } else { 200 };
    assert!(rate > capacity as f64);

    // Calls are rejected only once the queue is too long for them to meet their 5 s deadline. With a small
    // excess load, the queue takes a long time to grow that long.
    let filling = Duration::from_secs_f64(5.0 * capacity as f64 / (rate - capacity as f64));
    let end = 70.max(filling.as_secs() + 50);

    let logs = join_all((0..clients).map(async |client| {
        let nodes = world.client().await;
        let log = Log::new();
        for (rate, seconds) in [(rate, end as u32), (capacity as f64 / 2.0, 13)] {
            log.offer(rate / clients as f64, seconds, (clients > 1).then_some(client), || {
                call(&nodes, method, millis, 0)
            })
            .await;
        }
        sleep(5 * SECOND).await;
        assert_eq!(nodes.nodes()[0].stats().refused, log.counts(0..999).rejected as u64);
        log
    }))
    .await;

    let total =
        |outcome, from, to| logs.iter().map(|log| log.latencies(outcome, from..to).len()).sum::<usize>();
    let goodput = total(Outcome::Ok, end - 30, end) / 30;
    let failed = total(Outcome::Failed, 0, 999);
    let fewest_successes = logs.iter().map(|log| log.counts(end - 30..end).succeeded).min().unwrap();
    let least_share = fewest_successes as f64 * clients as f64 / (30 * capacity) as f64;
    let latency_after = logs.iter().flat_map(|log| log.latencies(Outcome::Ok, end + 10..999)).max().unwrap();
    let figures =
        format!("{goodput}/s, least share {least_share:.2}, {failed} failed, {latency_after:?} afterwards");
    eprintln!("{} at {rate}/s, {clients} clients: {figures}", method.name());

    // During the overload, goodput stays near capacity, and every client gets a fair share.
    assert!(10 * goodput >= 9 * capacity, "{figures}");
    assert!(least_share >= 0.5, "{figures}");

    // After the overload, the latency recovers and all calls succeed.
    assert!(latency_after < 150 * MS, "{figures}");
    assert_eq!(total(Outcome::Rejected, end + 5, 999), 0, "{figures}");
    assert_eq!(total(Outcome::Failed, end + 5, 999), 0);

    // Every node handled nearly all of the successful calls, and none of the rejected ones.
    let succeeded = total(Outcome::Ok, 0, 999);
    let admitted = succeeded + failed;
    for handled in world.handled() {
        assert!(100 * handled >= 99 * succeeded);
        assert!(handled <= admitted);
    }
}

macro_rules! overloads {
    ($($name:ident: $size:expr, $clients:expr, $work:expr, $rate:expr;)*) => {$(
        #[tokio::test(start_paused = true)]
        #[ignore = "slow: minutes of load in virtual time"]
        async fn $name() {
            overload($size, $clients, $work, $rate).await;
        }
    )*};
}

overloads! {
    serial_method_keeps_goodput_at_260_calls_per_second: 3, 1, (&SERIAL, 5), 260.0;
    shared_workers_keep_goodput_at_600_calls_per_second: 3, 1, (&SHARED, 20), 600.0;
    eight_clients_keep_goodput_on_five_nodes: 5, 8, (&SHARED, 20), 600.0;
}

/// The cancelled call makes the nodes report a slow method, which they do only once per second.
#[tokio::test(start_paused = true)]
async fn overload_is_reported_promptly_after_a_slow_method_report() {
    let world = World::new(3);
    let nodes = world.client().await;
    let observer = world.client().await;
    _ = timeout(SECOND / 2, call(&nodes, &PARALLEL, 600, 0).all()).await;
    sleep(SECOND / 5).await;

    let log = Log::new();
    let burst = log.offer(1_000.0, 1, None, || call(&nodes, &SHARED, 20, 0).timeout(SECOND / 10));
    _ = timeout(SECOND / 2, burst).await;

    assert!(observer.nodes()[0].stats().wait > Duration::ZERO);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn burst_that_can_meet_its_deadline_is_not_rejected() {
    let nodes = World::new(3).client().await;
    let log = Log::new();
    for (rate, seconds) in [(50.0, 2), (950.0, 1), (1.0, 6), (480.0, 3), (1.0, 6)] {
        log.offer(rate, seconds, None, || call(&nodes, &SERIAL, 5, 0)).await;
    }

    log.assert_no_errors(WHOLE_RUN);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_handlers_and_hung_node_are_not_mistaken_for_overload() {
    let world = World::new(3);
    let nodes = world.client().await;
    let log = Log::new();
    let mut rng = fastrand::Rng::with_seed(1);
    world.links[2].set_both(Traffic::Hold);
    for (rate, millis) in [
        (5.0, 0..2),
        (5.0, 3_000..3_500),
        (200.0, 3_000..3_500),
        (2.0, 0..4_000),
        (200.0, 0..4_000),
        (200.0, 0..2),
        (200.0, 2_000..2_001),
    ] {
        log.offer(rate, 10, Some(1), || call(&nodes, &PARALLEL, rng.u32(millis.clone()), 0)).await;
    }

    log.assert_no_errors(WHOLE_RUN);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn long_tail_of_timeouts_is_not_mistaken_for_overload() {
    let nodes = World::new(3).client().await;
    let log = Log::new();
    let mut rng = fastrand::Rng::with_seed(1);
    let mixed = || call(&nodes, &PARALLEL, if rng.u8(..4) == 0 { 2_000 } else { 20 }, 0).timeout(SECOND);
    log.offer(200.0, 20, Some(1), mixed).await;

    assert_eq!(log.counts(WHOLE_RUN).rejected, 0);
}

/// All 700 callers can meet their deadlines, except while the capacity is halved.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn goodput_tracks_capacity_when_callers_retry_immediately() {
    let world = World::new(3);
    let nodes = world.client().await;
    let log = Log::new();
    for _ in 0..700 {
        let nodes = nodes.clone();
        let log = log.clone();
        tokio::spawn(timeout(70 * SECOND, async move {
            loop {
                log.clone().run(call(&nodes, &SERIAL, 5, 0)).await;
            }
        }));
    }

    for (slowdown, seconds) in [(1, 20), (2, 25), (1, 25)] {
        world.nodes.iter().for_each(|node| node.slowdown.store(slowdown, Relaxed));
        sleep(seconds * SECOND).await;
    }

    log.assert_no_errors(0..20);

    let halved = log.counts(35..45);
    assert!(halved.succeeded >= 900, "{halved:?}");
    assert!(halved.rejected <= 70_000, "{halved:?}");

    log.assert_no_errors(60..70);
    let after = log.counts(60..70);
    assert!(after.succeeded >= 1_800, "{after:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn overloaded_method_with_mixed_costs_does_not_starve_another_method() {
    let nodes = World::new(3).client().await;
    let mut rng = fastrand::Rng::with_seed(1);
    let heavy = Log::new();
    let light = Log::new();
    let mixed =
        || call(&nodes, &SHARED, [2, 38][rng.usize(..2)], 0).timeout([1, 2, 5][rng.usize(..3)] * SECOND);
    tokio::join!(
        heavy.offer(600.0, 40, Some(1), mixed),
        light.offer(20.0, 40, None, || call(&nodes, &PARALLEL, 1, 0))
    );

    assert!(heavy.counts(20..40).succeeded >= 20 * 180, "{:?}", heavy.counts(20..40));
    assert_eq!(light.counts(0..40).rejected, 0);
    assert_eq!(light.counts(20..40), Counts { succeeded: 400, rejected: 0, failed: 0 });
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn stages_retries_and_failovers_are_rejected_like_other_calls() {
    let nodes = World::new(3).client().await;
    let log = Log::new();
    log.offer(2_000.0, 2, None, || call(&nodes, &SERIAL, 5, 0)).await;

    let plain = || call(&nodes, &SERIAL, 5, 0);
    for call in [plain().staged(Stage::balanced_after(MS)), plain().retry(Retry::up_to(3))] {
        assert!(call.majority().await.unwrap_err().is_overloaded());
    }

    let sets = per_set([(nodes.node_ids(), majority())]);
    assert!(plain().decide(sets).await.unwrap_err().is_overloaded());
    assert!(plain().send().all().await.unwrap_err().is_overloaded());

    let error =
        NodeTarget::rpc(&nodes.nodes()[0], &SERIAL, Work::default()).failover(&nodes).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Overloaded));
    assert!(!error.is_ambiguous());
}

/// Callers give up early when they use `tokio::time::timeout`, or when they run inside another framework's
/// handler whose client disconnects.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn goodput_holds_when_callers_give_up_before_deadline() {
    for (rate, patience) in [(260.0, SECOND), (600.0, SECOND), (600.0, 2 * SECOND)] {
        let nodes = World::new(3).client().await;
        let log = Log::new().giving_up_after(patience);
        log.offer(rate, 20, None, || call(&nodes, &SERIAL, 5, 0)).await;

        let counts = log.counts(10..20);
        assert!(counts.succeeded >= 10 * 180, "{rate}/s, {patience:?}: {counts:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn mass_cancellation_does_not_cause_rejections_during_burst() {
    let nodes = World::new(3).client().await;
    let log = Log::new();
    let cancelled = async {
        sleep(SECOND).await;
        let calls = join_all((0..50).map(|_| call(&nodes, &SERIAL, 5, 0).majority()));
        timeout(1_200 * MS, calls).await.unwrap_err();
    };
    tokio::join!(log.offer(480.0, 3, None, || call(&nodes, &SERIAL, 5, 0)), cancelled);
    sleep(5 * SECOND).await;

    log.assert_no_errors(WHOLE_RUN);
}

/// The trickle of essential calls takes long enough to look like evidence of a queue.
#[tokio::test(start_paused = true)]
async fn hung_handlers_do_not_keep_calls_rejected() {
    for has_trickle in [false, true] {
        let nodes = World::new(1).client().await;
        let work = |millis| call(&nodes, &PARALLEL, millis, 0).timeout(SECOND);
        let log = Log::new();
        let trickle = Log::new();

        let mut calls = 0;
        let sick = || {
            calls += 1;
            work(if calls % 3 == 0 { u32::MAX / 2 } else { 1_500 })
        };
        log.offer(30.0, 1, None, || work(20)).await;
        log.offer(30.0, 4, None, sick).await;
        tokio::join!(
            log.offer(10.0, 20, None, || work(200)),
            trickle.offer(1.0, if has_trickle { 20 } else { 0 }, None, || work(200).essential(true))
        );

        assert!(log.counts(0..10).rejected > 0, "the stall should look like an overload");
        log.assert_no_errors(15..99);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn bursts_of_slow_calls_without_a_queue_are_not_rejected() {
    for (quick_rate, slow_millis) in [(5.0, 2_000..2_001), (5.0, 1_500..2_500), (100.0, 2_000..2_200)] {
        let nodes = World::new(1).client().await;
        let log = Log::new();
        let mut rng = fastrand::Rng::with_seed(1);
        for burst in [0, 900, 900, 900] {
            for _ in 0..burst {
                tokio::spawn(log.clone().run(call(&nodes, &PARALLEL, rng.u32(slow_millis.clone()), 0)));
            }
            log.offer(quick_rate, 6, None, || call(&nodes, &PARALLEL, 30, 0)).await;
        }

        log.assert_no_errors(WHOLE_RUN);
    }
}

mod sustained {
    use super::*;

    overloads! {
        serial_method_keeps_goodput_at_600_calls_per_second: 3, 1, (&SERIAL, 5), 600.0;
        five_serial_nodes_keep_goodput_at_2000_calls_per_second: 5, 1, (&SERIAL, 5), 2_000.0;
        shared_workers_keep_goodput_at_260_calls_per_second: 3, 1, (&SHARED, 20), 260.0;
        eight_clients_keep_goodput_at_220_calls_per_second: 3, 8, (&SHARED, 20), 220.0;
        eight_clients_keep_goodput_at_2000_calls_per_second: 3, 8, (&SHARED, 20), 2_000.0;
        eight_clients_keep_goodput_on_serial_method: 3, 8, (&SERIAL, 5), 2_400.0;
        hundred_clients_keep_goodput_at_220_calls_per_second: 3, 100, (&SHARED, 20), 220.0;
        hundred_clients_keep_goodput_at_2000_calls_per_second: 3, 100, (&SHARED, 20), 2_000.0;
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "slow: minutes of load in virtual time"]
    async fn late_client_shares_capacity_with_existing_client() {
        let world = World::new(3);
        let shares = join_all([0, 20].map(async |late| {
            let nodes = world.client().await;
            let log = Log::new();
            sleep(late * SECOND).await;
            log.offer(400.0, 80 - late, Some(late.into()), || call(&nodes, &SHARED, 20, 0)).await;
            log.counts(50..80).succeeded / 30
        }))
        .await;

        assert!(shares.iter().all(|share| *share >= 50), "{shares:?}");
        assert!(shares[0] + shares[1] >= 180, "{shares:?}");
    }
}
