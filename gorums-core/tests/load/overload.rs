//! More calls arrive than the nodes can answer. Their capacity is 200 calls per second in total, or per
//! client if the handlers hold their turn.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::quorum::{majority, per_set};
use gorums_core::testing::Traffic;
use gorums_core::{NodeErrorKind, NodeTarget, Retry, Stage};
use tokio::time::{sleep, timeout};

use crate::world::{Kind, Log, MS, Outcome, PARALLEL, SECOND, SERIAL, SHARED, Work, World, call};

/// Overloads the nodes for at least 70 s, and then offers half their capacity. At that rate, a queue of
/// almost one timeout drains within two timeouts.
async fn overload(size: usize, clients: u64, (method, millis): (&'static Kind, u32), rate: f64) {
    let world = World::new(size);
    let capacity = if method.name() == SERIAL.name() { 200 * clients as usize } else { 200 };
    assert!(rate > capacity as f64);

    // No call is rejected while it can still meet its 5 s deadline, and a small excess load takes a long time
    // to build up such a queue.
    let filling = Duration::from_secs_f64(5.0 * capacity as f64 / (rate - capacity as f64));
    let end = 70.max(filling.as_secs() + 50);

    let logs = join_all((0..clients).map(async |client| {
        let (nodes, log) = (world.client().await, Log::new());
        for (rate, seconds) in [(rate, end as u32), (capacity as f64 / 2.0, 13)] {
            log.offer(rate / clients as f64, seconds, (clients > 1).then_some(client), || {
                call(&nodes, method, millis, 0)
            })
            .await;
        }
        sleep(5 * SECOND).await;
        assert_eq!(nodes.nodes()[0].stats().refused, log.counts(0..999)[1] as u64);
        log
    }))
    .await;

    let sum = |from, to, outcome: usize| logs.iter().map(|log| log.counts(from..to)[outcome]).sum::<usize>();
    let least = logs.iter().map(|log| log.counts(end - 30..end)[0]).min().unwrap() as f64 * clients as f64
        / (30 * capacity) as f64;
    let after = logs.iter().flat_map(|log| log.latencies(Outcome::Ok, end + 10..999)).max().unwrap();
    let (useful, failed) = (sum(end - 30, end, 0) / 30, sum(0, 999, 2));
    let figures = format!("{useful}/s, least share {least:.2}, {failed} failed, {after:?} afterwards");
    eprintln!("{} at {rate}/s, {clients} clients: {figures}", method.name());

    // During the overload, goodput stays near capacity, and every client gets a fair share.
    assert!(
        10 * useful >= 9 * capacity && least >= 0.5 && after < 150 * MS && sum(end + 5, 999, 1) == 0,
        "{figures}"
    );
    assert_eq!(sum(end + 5, 999, 2), 0);
    // No node has got a refused call.
    let admitted = sum(0, 999, 0) + failed;
    assert!(
        world
            .handled()
            .into_iter()
            .all(|handled| 100 * handled >= 99 * sum(0, 999, 0) && handled <= admitted)
    );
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
    serial_at_260: 3, 1, (&SERIAL, 5), 260.0;
    shared_at_600: 3, 1, (&SHARED, 20), 600.0;
    eight_clients_on_five_nodes: 5, 8, (&SHARED, 20), 600.0;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_burst_that_fits_its_deadline_waits() {
    let (nodes, log) = (World::new(3).client().await, Log::new());
    for (rate, seconds) in [(50.0, 2), (950.0, 1), (1.0, 6), (480.0, 3), (1.0, 6)] {
        log.offer(rate, seconds, None, || call(&nodes, &SERIAL, 5, 0)).await;
    }

    assert_eq!(log.counts(0..99)[1..], [0, 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_handlers_and_a_hung_node_are_no_overload() {
    let world = World::new(3);
    let (nodes, log, mut rng) = (world.client().await, Log::new(), fastrand::Rng::with_seed(1));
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

    assert_eq!(log.counts(0..99)[1..], [0, 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn a_tail_of_requests_that_outlast_their_timeout_is_no_overload() {
    let (nodes, log, mut rng) = (World::new(3).client().await, Log::new(), fastrand::Rng::with_seed(1));
    let mixed = || call(&nodes, &PARALLEL, if rng.u8(..4) == 0 { 2_000 } else { 20 }, 0).timeout(SECOND);
    log.offer(200.0, 20, Some(1), mixed).await;

    assert_eq!(log.counts(0..99)[1], 0);
}

/// All 700 callers can meet their deadlines, except while the capacity is halved.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn callers_that_retry_at_once_follow_the_capacity() {
    let world = World::new(3);
    let (nodes, log) = (world.client().await, Log::new());
    for _ in 0..700 {
        let (nodes, log) = (nodes.clone(), log.clone());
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

    let counts @ [before, halved, after] = [0..20, 35..45, 60..70].map(|seconds| log.counts(seconds));
    assert!(before[1..] == [0, 0] && after[1..] == [0, 0] && after[0] >= 1_800, "{counts:?}");
    assert!(halved[0] >= 900 && halved[1] <= 70_000, "{counts:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn mixed_costs_and_deadlines_do_not_shut_out_another_method() {
    let (nodes, mut rng) = (World::new(3).client().await, fastrand::Rng::with_seed(1));
    let (heavy, light) = (Log::new(), Log::new());
    let mixed =
        || call(&nodes, &SHARED, [2, 38][rng.usize(..2)], 0).timeout([1, 2, 5][rng.usize(..3)] * SECOND);
    tokio::join!(
        heavy.offer(600.0, 40, Some(1), mixed),
        light.offer(20.0, 40, None, || call(&nodes, &PARALLEL, 1, 0))
    );

    assert!(heavy.counts(20..40)[0] >= 20 * 180, "{:?}", heavy.counts(20..40));
    assert_eq!(light.counts(0..40)[1], 0);
    assert_eq!(light.counts(20..40), [400, 0, 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn stages_retries_and_failovers_are_refused_like_other_calls() {
    let (nodes, log) = (World::new(3).client().await, Log::new());
    log.offer(2_000.0, 2, None, || call(&nodes, &SERIAL, 5, 0)).await;

    let plain = || call(&nodes, &SERIAL, 5, 0);
    for call in [plain().staged(Stage::after(MS)), plain().retry(Retry::up_to(3))] {
        assert!(call.majority().await.unwrap_err().is_overloaded());
    }

    let sets = per_set([(nodes.node_ids(), majority())]);
    assert!(plain().decide(sets).await.unwrap_err().is_overloaded());
    assert!(plain().send().all().await.unwrap_err().is_overloaded());

    let error =
        NodeTarget::rpc(&nodes.nodes()[0], &SERIAL, Work::default()).failover(&nodes).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Overloaded) && !error.is_ambiguous());
}

/// Callers give up early when they use `tokio::time::timeout`, or when they run in another framework's
/// handler and its client disconnects.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn callers_that_give_up_before_the_deadline_still_get_useful_work() {
    for (rate, patience) in [(260.0, SECOND), (600.0, SECOND), (600.0, 2 * SECOND)] {
        let (nodes, log) = (World::new(3).client().await, Log::new().giving_up_after(patience));
        log.offer(rate, 20, None, || call(&nodes, &SERIAL, 5, 0)).await;

        assert!(log.counts(10..20)[0] >= 10 * 180, "{rate}/s, {patience:?}: {:?}", log.counts(10..20));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn calls_that_are_cancelled_together_do_not_end_a_burst() {
    let (nodes, log) = (World::new(3).client().await, Log::new());
    let cancelled = async {
        sleep(SECOND).await;
        let calls = join_all((0..50).map(|_| call(&nodes, &SERIAL, 5, 0).majority()));
        timeout(1_200 * MS, calls).await.unwrap_err();
    };
    tokio::join!(log.offer(480.0, 3, None, || call(&nodes, &SERIAL, 5, 0)), cancelled);
    sleep(5 * SECOND).await;

    assert_eq!(log.counts(0..99)[1..], [0, 0]);
}

mod sustained {
    use super::*;

    overloads! {
        serial_at_600: 3, 1, (&SERIAL, 5), 600.0;
        serial_at_2000_on_five_nodes: 5, 1, (&SERIAL, 5), 2_000.0;
        shared_at_260: 3, 1, (&SHARED, 20), 260.0;
        eight_clients_at_220: 3, 8, (&SHARED, 20), 220.0;
        eight_clients_at_2000: 3, 8, (&SHARED, 20), 2_000.0;
        eight_serial_clients: 3, 8, (&SERIAL, 5), 2_400.0;
        a_hundred_clients_at_220: 3, 100, (&SHARED, 20), 220.0;
        a_hundred_clients_at_2000: 3, 100, (&SHARED, 20), 2_000.0;
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "slow: minutes of load in virtual time"]
    async fn a_client_that_comes_later_gets_its_share_and_leaves_the_rest() {
        let world = World::new(3);
        let shares = join_all([0, 20].map(async |late| {
            let (nodes, log) = (world.client().await, Log::new());
            sleep(late * SECOND).await;
            log.offer(400.0, 80 - late, Some(late.into()), || call(&nodes, &SHARED, 20, 0)).await;
            log.counts(50..80)[0] / 30
        }))
        .await;

        assert!(shares.iter().all(|share| *share >= 50) && shares[0] + shares[1] >= 180, "{shares:?}");
    }
}
