//! Callers increment a counter while their connection is reset at random moments.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::join_all;
use gorums_core::testing::{Cluster, Faults};
use gorums_core::{Backoff, Node, NodeErrorKind, Server};
use rand::RngExt;
use test_support::soak::{alone, length, report};
use test_support::{MS, SECOND};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::common::{OnNode, Transport, soon, within};
use crate::tools::*;

const CALLERS: u32 = 8;
/// The number of calls that a caller starts before it waits for them.
const BATCH: u64 = 10;
/// A run is meaningful only if it uses more connections than this, and loses at least one call.
const CONNECTIONS: u64 = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn increments_run_at_most_once_under_resets_over_tcp() {
    let _alone = alone().await;
    increments(Transport::Tcp, length(12, 1_250)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn increments_run_at_most_once_under_resets_in_memory() {
    let _alone = alone().await;
    increments(Transport::Memory, length(12, 1_250)).await;
}

#[tokio::test]
#[ignore = "slow: runs for a fixed time"]
async fn increments_run_at_most_once_under_resets_on_one_thread() {
    let _alone = alone().await;
    increments(Transport::Tcp, length(12, 1_250)).await;
}

/// The outcomes of one caller's requests. Odd numbers are increments, which must not be repeated, and even
/// numbers are idempotent requests.
#[derive(Default)]
struct Outcome {
    made: usize,
    acknowledged: Vec<u64>,
    lost: Vec<u64>,
    never_sent: Vec<u64>,
}

/// G1 and G5: an acknowledged increment ran exactly once, a lost one at most once, and an unsent one never.
/// Idempotent requests always succeed, and all requests run in order.
async fn increments(transport: Transport, batches: u64) {
    let soak = Soak::recording_all();
    let service = soak.clone();
    let server = move |_| Server::builder().add_service(service.clone());
    let mut cluster = match transport {
        Transport::Memory => Cluster::in_memory(1, server).await,
        Transport::Tcp => Cluster::over_tcp(1, server).await,
    };

    let backoff = Backoff { initial: 2 * MS, max: 20 * MS };
    let configure =
        |builder: gorums_core::ConfigurationBuilder| builder.backoff(backoff).timeout(60 * SECOND);
    let configuration = cluster.configure(configure).unwrap();
    configuration.wait_connected().await.unwrap();
    let node = configuration.nodes()[0].clone();

    let answered = Arc::<AtomicBool>::default();
    let callers =
        (0..CALLERS).map(|caller| tokio::spawn(call(node.clone(), caller, 2 * batches, answered.clone())));
    let calling = join_all(callers);
    let faults = cluster.faults(1).clone();
    let resetting = tokio::spawn(reset_at_random(faults, answered));
    let outcomes: Vec<_> = calling.await.into_iter().map(Result::unwrap).collect();
    resetting.abort();
    let _ = resetting.await;

    // Any requests left over from broken streams are handled before this call or concurrently with it.
    node.rpc(&SAFE, item(CALLERS, 1)).wait_for_ready(true).await.unwrap();
    let old_streams_ended = || cluster.server(1).unwrap().stats().streams <= 1;
    soon("the broken streams have ended", 5 * SECOND, old_streams_ended).await;

    let runs = soak.handled.lock().unwrap().all.take().unwrap();
    let mut ran_lost = 0;
    for (caller, outcome) in (0..CALLERS).zip(&outcomes) {
        let numbers: Vec<_> = runs.iter().filter(|run| run.0 == caller).map(|run| run.1).collect();
        ran_lost += assert_at_most_once(&numbers, outcome);
        assert_order(&numbers);
    }

    let count =
        |of: fn(&Outcome) -> &Vec<u64>| outcomes.iter().map(|outcome| of(outcome).len()).sum::<usize>();
    let acknowledged = count(|outcome| &outcome.acknowledged);
    let lost = count(|outcome| &outcome.lost);
    let never_sent = count(|outcome| &outcome.never_sent);
    let made: usize = outcomes.iter().map(|outcome| outcome.made).sum();
    let connections = node.stats().connections;
    report(
        &format!("at most once, {transport:?}"),
        &format!(
            "{} increments and as many repeatable ones over {connections} connections: {acknowledged} acknowledged, \
             {lost} lost of which {ran_lost} ran, {never_sent} never sent",
            made / 2
        ),
    );

    assert_eq!(acknowledged + lost + never_sent, made);
    assert!(made as u64 >= 2 * u64::from(CALLERS) * batches * BATCH, "only {made} calls");
    assert!(
        connections > CONNECTIONS,
        "{connections} connections, {lost} lost: not enough to prove anything"
    );
    assert!(lost > 0, "{connections} connections, {lost} lost: not enough to prove anything");
    assert_counters_add_up(&configuration);
    assert_eq!(configuration.pending(), 0);

    drop((configuration, node));
    cluster.finish().await;
}

/// Resets the connections at random intervals. Occasionally keeps resetting them for long enough that the
/// node is marked as down.
///
/// The intervals grow until a call is `answered`. Otherwise, on a slow machine, no connection would last long
/// enough to carry a reply.
async fn reset_at_random(faults: Faults, answered: Arc<AtomicBool>) {
    let mut longest = MS;
    loop {
        longest = if answered.swap(false, Relaxed) { MS } else { longest.mul_f64(1.1).min(SECOND) };
        let pause = longest.mul_f64(rand::rng().random_range(0.0..1.0));
        sleep(pause).await;
        faults.reset();

        if rand::rng().random_ratio(1, 10) {
            let until = Instant::now() + 10 * MS;
            while Instant::now() < until {
                faults.reset();
                yield_now().await;
            }
        }
    }
}

/// Makes at least `batches` batches of calls. The number of resets that the calls encounter depends on the
/// machine, so this function continues until they have encountered enough.
async fn call(node: Node, caller: u32, batches: u64, answered: Arc<AtomicBool>) -> Outcome {
    let mut outcome = Outcome::default();
    let latest = Instant::now() + 30 * SECOND;
    for batch in 0.. {
        let is_enough = || node.stats().connections > CONNECTIONS && !outcome.lost.is_empty();
        if batch >= batches && (is_enough() || Instant::now() > latest) {
            break;
        }

        outcome.made += BATCH as usize;
        let numbers = batch * BATCH + 1..=(batch + 1) * BATCH;
        let calls: Vec<_> = numbers
            .map(|number| {
                let method = if number % 2 == 0 { &SAFE } else { &CALL };
                // Some increments do not wait for a node that is down.
                let waits = number % BATCH != 5 && number % BATCH != 9;
                (number, node.rpc(method, item(caller, number)).wait_for_ready(waits).send())
            })
            .collect();

        for (number, call) in calls {
            match within("increment", call).await {
                Ok(reply) => {
                    assert_eq!(reply.number, number, "the reply belongs to another call");
                    answered.store(true, Relaxed);
                    outcome.acknowledged.push(number);
                }
                Err(error) => match error.kind() {
                    _ if number % 2 == 0 => panic!("an idempotent call failed: {error}"),
                    NodeErrorKind::ConnectionLost => outcome.lost.push(number),
                    other => {
                        assert!(!error.is_ambiguous(), "{other}");
                        outcome.never_sent.push(number);
                    }
                },
            }
        }
    }
    outcome
}

/// Checks how often each request ran, and returns how many of the lost requests did run.
fn assert_at_most_once(runs: &[u64], outcome: &Outcome) -> usize {
    let mut counts: HashMap<u64, u32> = HashMap::new();
    for number in runs {
        *counts.entry(*number).or_default() += 1;
    }
    let count = |number: &u64| counts.get(number).copied().unwrap_or(0);

    for number in &outcome.acknowledged {
        let ran = count(number);
        assert!(ran == 1 || number % 2 == 0 && ran > 1, "acknowledged {number} ran {ran} times");
    }
    for number in &outcome.lost {
        assert!(count(number) <= 1, "lost {number} ran {} times", count(number));
    }
    for number in &outcome.never_sent {
        assert_eq!(count(number), 0, "{number} ran, although its error says that it was never sent");
    }

    outcome.lost.iter().filter(|number| count(number) == 1).count()
}

/// Asserts that a caller's requests, including the lost ones, first ran in the order in which they were made.
fn assert_order(runs: &[u64]) {
    let mut seen = HashSet::new();
    let mut last = 0;
    for &number in runs.iter().filter(|number| seen.insert(**number)) {
        assert!(number > last, "{number} ran after {last}");
        last = number;
    }
}
