//! A node receives the time remaining until the deadline, and starts no handler after the deadline has
//! passed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::FutureExt;
use futures_util::future::join_all;
use gorums_core::Configuration;
use gorums_core::testing::Traffic;
use test_support::{ServiceFn, answering, cluster_of};
use tokio::time::{Instant, advance, sleep};

use crate::world::{Log, MS, SECOND, SERIAL, World, call};

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn queued_or_resent_request_carries_remaining_time() {
    for (len, was_sent) in [(0, false), (0, true), (50_000, false), (1 << 20, false), (1 << 20, true)] {
        let world = World::new(1);
        let nodes = world.client().await;
        let link = &world.links[0];
        link.set_both(Traffic::Hold);
        if !was_sent {
            link.reset();
            sleep(MS).await;
        }

        let replies = call(&nodes, &SERIAL, 0, len).timeout(2 * SECOND).send();
        sleep(1_500 * MS).await;
        if was_sent {
            link.reset();
        }
        link.set_both(Traffic::Forward);

        let left = replies.all().await.unwrap();
        assert!((400..=500).contains(&left), "{len} {was_sent}: {left}");
    }
}

/// Returns a service that computes for 10 ms without awaiting, and counts the handlers that start after their
/// deadline.
fn cpu_bound_service(late: Arc<AtomicUsize>) -> ServiceFn {
    answering(&SERIAL, late, |late, ctx, _| async move {
        late.fetch_add(usize::from(Some(Instant::now()) >= ctx.deadline()), Relaxed);
        // `advance` moves the clock on its first poll, so there is no need to await it.
        advance(10 * MS).now_or_never();
        Ok(0)
    })
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn replies_are_sent_even_if_handlers_never_await() {
    let late = Arc::new(AtomicUsize::new(0));
    let service = cpu_bound_service(late.clone());
    let local = Configuration::builder().local_node(1, service.clone()).connect_lazy().unwrap();
    let mut cluster = cluster_of(&[service]).await;

    for nodes in [cluster.configuration(), local] {
        let log = Log::new();
        join_all((0..1_000).map(|_| tokio::spawn(log.clone().run(call(&nodes, &SERIAL, 0, 0))))).await;
        sleep(SECOND).await;

        eprintln!("of 500 possible: {:?}", log.counts(0..5));
        assert!(log.counts(0..5).succeeded >= 400);
        assert_eq!(late.load(Relaxed), 0);
    }
}
