//! How overload appears to callers: the wait that a node reports, admission of whole operations, and the
//! retry budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::quorum::newest;
use gorums_core::{CallOptions, Configuration, NodeTarget, Retry, Status};
use tokio::time::sleep;

use crate::world::{IDEMPOTENT, Log, MS, PARALLEL, SECOND, SHARED, WHOLE_RUN, Work, World, call};

/// Starts nodes that have a ten-second backlog of `SHARED` calls, from clients that have stopped sending.
/// Every further `SHARED` call with the default timeout is rejected.
async fn swamped() -> (World, Configuration) {
    let world = World::new(3);
    for flooder in join_all([(); 4].map(|()| world.client())).await {
        (0..600).for_each(|_| drop(tokio::spawn(call(&flooder, &SHARED, 20, 0).majority())));
    }
    sleep(2 * SECOND).await;

    let nodes = world.client().await;
    (world, nodes)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn first_call_of_new_client_is_rejected_based_on_reported_wait() {
    let (_world, nodes) = swamped().await;

    let wait = nodes.nodes()[0].stats().wait;
    assert!((9 * SECOND..11 * SECOND).contains(&wait), "{wait:?}");

    assert!(call(&nodes, &SHARED, 20, 0).majority().await.unwrap_err().is_overloaded());
    call(&nodes, &PARALLEL, 20, 0).majority().await.unwrap();
    call(&nodes, &SHARED, 20, 0).timeout(60 * SECOND).majority().await.unwrap();

    sleep(5 * SECOND).await;
    assert_eq!(nodes.nodes()[0].stats().wait, Duration::ZERO);
    call(&nodes, &SHARED, 20, 0).majority().await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn reported_wait_is_cleared_when_connection_ends() {
    let (world, nodes) = swamped().await;

    world.links[0].set_both(gorums_core::testing::Traffic::Hold);
    world.links[0].reset();
    sleep(10 * MS).await;

    let is_cleared: Vec<_> = nodes.iter().map(|node| node.stats().wait.is_zero()).collect();
    assert_eq!(is_cleared, [true, false, false]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn slow_minority_causes_rejection_only_of_calls_that_need_it() {
    let world = World::new(3);
    world.nodes[2].slowdown.store(10, Relaxed);
    let nodes = world.client().await;
    let log = Log::new();
    log.offer(100.0, 20, Some(1), || call(&nodes, &SHARED, 20, 0)).await;

    log.assert_no_errors(WHOLE_RUN);
    assert!(call(&nodes, &SHARED, 20, 0).all().await.unwrap_err().is_overloaded());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn essential_calls_and_write_backs_bypass_admission_control() {
    let (_world, nodes) = swamped().await;
    let sent = || nodes.nodes()[0].stats().queue.sent;
    let mut read = call(&nodes, &PARALLEL, 0, 0).decide(newest(|_: &u64| 0)).await.unwrap();
    read.needs_write_back = true;
    let essential = nodes.with_options(CallOptions::new().essential(true));

    let errors = tokio::join!(
        call(&nodes, &SHARED, 20, 0).essential(true).majority(),
        call(&essential, &SHARED, 20, 0).majority(),
        read.clone().write_back(|_| call(&nodes, &SHARED, 20, 0).majority()),
        read.write_back(|_| call(&nodes, &SHARED, 20, 0).send().majority()),
        call(&nodes, &SHARED, 20, 0).majority(),
    );

    let errors: [_; 5] = errors.into();
    assert_eq!(errors.map(|error| error.unwrap_err().is_overloaded()), [false, false, false, false, true]);
    assert_eq!(sent(), 5);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn each_call_is_rejected_before_running_once_its_method_is_known_to_be_overloaded() {
    let (_world, nodes) = swamped().await;
    let runs = AtomicUsize::new(0);
    let each = |method| {
        let runs = &runs;
        nodes.each(move |node| {
            runs.fetch_add(1, Relaxed);
            NodeTarget::rpc(&node, method, Work { millis: 20, ..Work::default() }).into_future()
        })
    };

    // The first call is admitted, because admission control does not know yet which methods the `each`
    // function calls.
    let _admitted = tokio::time::timeout(MS, each(&SHARED).majority()).await.unwrap_err();
    assert!(nodes.iter().all(|node| node.stats().queue.sent == 1));

    let error = each(&SHARED).majority().await.unwrap_err();
    assert!(error.is_overloaded(), "{error}");
    assert!(error.is_transient(), "{error}");
    assert_eq!(error.nodes().len(), 3, "{error}");
    assert_eq!(runs.load(Relaxed), 3);
    assert_eq!(nodes.nodes()[0].stats().refused, 1);

    assert!(!each(&SHARED).essential(true).majority().await.unwrap_err().is_overloaded());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn retry_budget_applies_only_under_overload() {
    for (is_swamped, allowed) in [(true, 110..=125), (false, 300..=300)] {
        let (_world, nodes) = if is_swamped {
            swamped().await
        } else {
            let world = World::new(3);
            let nodes = world.client().await;
            (world, nodes)
        };
        let nodes = nodes.select([1]).unwrap();

        let attempts = Arc::new(AtomicUsize::new(0));
        let retry = Retry::up_to(3).attempt_timeout(MS);
        let calls = (0..100).map(async |number| {
            sleep(number * 10 * MS).await;
            let attempts = attempts.clone();
            let fail = move |_| {
                attempts.fetch_add(1, Relaxed);
                async { Err::<(), _>(Status::unavailable("busy")) }
            };
            nodes.each(fail).retry(retry).all().await.unwrap_err();
            call(&nodes, &IDEMPOTENT, 100, 0).retry(retry).all().await.unwrap_err();
        });
        join_all(calls).await;

        let counts = [attempts.load(Relaxed), nodes.nodes()[0].stats().queue.sent as usize];
        assert!(counts.iter().all(|count| allowed.contains(count)), "{counts:?}");
    }
}
