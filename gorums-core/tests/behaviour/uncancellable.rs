//! An uncancellable call's requests keep running, no matter what happens to the call.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{
    Code, Configuration, NodeErrorKind, NodeState, QuorumCall, QuorumError, ReplySet, Retry, Server,
    ServerContext, Stage, Status,
};
use tokio::time::{Instant, sleep, timeout};

use crate::common::*;

const KIB: usize = 1 << 10;

async fn connected(size: u32) -> (Cluster, Vec<Test>, Configuration) {
    let (mut cluster, services) = faulty(Transport::Memory, size).await;
    let nodes = cluster.configuration();
    nodes.wait_connected().await.unwrap();
    (cluster, services, nodes)
}

fn numbers(service: &Test) -> Vec<u64> {
    service.seen.numbers.lock().unwrap().clone()
}

fn missed(nodes: &Configuration) -> Vec<u64> {
    nodes.iter().map(|node| node.stats().missed).collect()
}

#[tokio::test(start_paused = true)]
async fn requests_reach_live_nodes_even_if_call_fails() {
    let (mut cluster, services, nodes) = connected(3).await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    sleep(SECOND).await;

    let call = |value| nodes.quorum_call(&ECHO, number(value)).uncancellable();
    let errors: [QuorumError; 7] = [
        call(0).all().await.unwrap_err(),
        call(1).majority().await.unwrap_err(),
        call(2).threshold(4).await.unwrap_err(),
        call(3).send().majority().await.unwrap_err(),
        call(4).correctable(2).done().await.unwrap_err(),
        call(5).retry(Retry::up_to(2).only(|_| false)).all().await.unwrap_err(),
        call(6).majority().with_stragglers().await.unwrap_err(),
    ];
    call(7).quorum(|_: &mut ReplySet<_>| None::<()>).await.unwrap_err();

    for error in errors {
        assert!(error.is_ambiguous(), "{error}");
        assert!(error.nodes()[0].is_ambiguous(), "{error}");
        assert!(!error.nodes()[0].to_string().contains("not sent, because"), "{error}");
    }

    // An ordinary call still fails unambiguously.
    assert!(!nodes.quorum_call(&ECHO, number(8)).all().await.unwrap_err().is_ambiguous());

    sleep(SECOND).await;
    assert_eq!(numbers(&services[0]), (0..8).collect::<Vec<_>>());
    assert_eq!(missed(&nodes), [0, 8, 8]);
    assert_eq!(nodes.pending(), 0);
}

#[tokio::test(start_paused = true)]
async fn dropped_call_still_runs_its_requests_in_order() {
    let (_cluster, remote, nodes) = connected(1).await;
    let local = Test::new(1);
    let local_nodes = Configuration::builder().local_node(1, local.clone()).connect_lazy().unwrap();

    for (nodes, service) in [(nodes, &remote[0]), (local_nodes, &local)] {
        let request = |number| Text { number, ..text("sleep:100") };
        let call = |number| nodes.quorum_call(&ECHO, request(number));

        drop(call(0).uncancellable().send());
        let ordinary = call(1).send();
        drop(nodes.nodes()[0].rpc(&ECHO, request(2)).uncancellable().send());
        assert!(call(3).uncancellable().all().now_or_never().is_none());
        timeout(10 * MS, call(4).uncancellable().all()).await.unwrap_err();
        // This call is never polled, so it never starts.
        drop(call(9).uncancellable().all());
        ordinary.all().await.unwrap();
        call(5).all().await.unwrap();

        assert_eq!(numbers(service), (0..6).collect::<Vec<_>>());
        assert_eq!(service.seen.cancelled.load(SeqCst), 0);
        assert_eq!(missed(&nodes), [0]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_idempotent_requests_are_resent_after_a_reconnect() {
    // The longer pause gives the stream time to free its spare memory before the reconnect.
    for pause in [MS, 11 * SECOND] {
        let (mut cluster, services) = faulty(Transport::Memory, 1).await;
        let nodes = cluster.configure(|builder| builder.keepalive(60 * SECOND, 60 * SECOND)).unwrap();
        nodes.wait_connected().await.unwrap();

        cluster.faults(1).set(Direction::ToServer, Traffic::Hold);
        for (method, value) in [(&SAFE, 0), (&ECHO, 1), (&SAFE, 2)] {
            drop(nodes.quorum_call(method, number(value)).no_timeout().uncancellable().send());
        }
        let later = nodes.quorum_call(&SAFE, number(3)).no_timeout().send();
        sleep(pause).await;

        cluster.faults(1).reset();
        cluster.faults(1).set_both(Traffic::Forward);
        later.all().await.unwrap();

        assert_eq!(numbers(&services[0]), [0, 2, 3], "{pause:?}");
        assert_eq!(missed(&nodes), [1], "{pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn uncancellable_request_still_ends_at_its_timeout() {
    let (mut cluster, services, nodes) = connected(2).await;
    cluster.kill(2).await;
    sleep(SECOND).await;

    let call = |request| nodes.quorum_call(&SAFE, request).wait_for_ready(true).uncancellable();
    drop(call(text("hang")).timeout(SECOND).send());
    drop(call(number(1)).timeout(60 * SECOND).send());
    sleep(10 * SECOND).await;
    cluster.start(2).await;
    sleep(10 * SECOND).await;

    assert_eq!(numbers(&services[0]), [0, 1]);
    assert_eq!(numbers(&services[1]), [1]);
    assert_eq!(services[0].seen.cancelled.load(SeqCst), 1);
    assert_eq!(missed(&nodes), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn retries_end_with_call_and_attempt_timeout_is_ignored() {
    let (mut cluster, services, nodes) = connected(2).await;
    cluster.kill(2).await;
    sleep(SECOND).await;

    drop(nodes.quorum_call(&ECHO, number(1)).retry(Retry::until_deadline()).uncancellable().send());
    let retry = Retry::up_to(1).attempt_timeout(100 * MS);
    let call = nodes.quorum_call(&ECHO, Text { number: 2, ..text("sleep:500") }).wait_for_ready(true);
    let restart = async {
        sleep(SECOND).await;
        cluster.start(2).await;
    };
    let (result, ()) = tokio::join!(call.retry(retry).uncancellable().all(), restart);
    result.unwrap();

    assert_eq!(missed(&nodes), [0, 1]);
    assert_eq!(numbers(&services[0]), [1, 2]);
    assert_eq!(numbers(&services[1]), [2]);
    assert!(services.iter().all(|service| service.seen.cancelled.load(SeqCst) == 0));
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_uncancellable_request_up_to_drain_timeout() {
    for (request, expected) in [("sleep:300", 300 * MS), ("hang", 5 * SECOND)] {
        let (mut cluster, services) = faulty(Transport::Memory, 1).await;
        let nodes = cluster.configure(|builder| builder).unwrap();

        let start = Instant::now();
        drop(nodes.quorum_call(&ECHO, text(request)).uncancellable().send());
        nodes.close().await;

        assert!((expected..expected + 100 * MS).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert_eq!(numbers(&services[0]).len(), 1);
        assert_eq!(missed(&nodes), [u64::from(request == "hang")]);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_the_queue_limit_count_as_missed() {
    const CALLS: u64 = 600;
    const LIMIT: usize = 256 * KIB;
    let (mut cluster, services) = faulty(Transport::Memory, 1).await;
    let nodes = cluster.configure(|builder| builder.queue_limit(LIMIT).timeout(60 * SECOND)).unwrap();
    nodes.wait_connected().await.unwrap();

    cluster.faults(1).set(Direction::ToServer, Traffic::Hold);
    for number in 0..CALLS {
        drop(nodes.quorum_call(&SAFE, Text { number, text: "x".repeat(16 * KIB) }).uncancellable().send());
        sleep(MS).await;
        assert!(nodes.nodes()[0].stats().queue.queued_bytes as usize <= LIMIT);
    }

    cluster.faults(1).reset();
    cluster.faults(1).set_both(Traffic::Forward);
    sleep(SECOND).await;

    let handled = numbers(&services[0]);
    assert!(handled.is_sorted(), "{handled:?}");
    assert!((1..=LIMIT / (16 * KIB) + 1).contains(&handled.len()), "{handled:?}");
    assert_eq!(missed(&nodes), [CALLS - handled.len() as u64]);
}

#[tokio::test(start_paused = true)]
async fn request_that_fits_in_queue_reaches_slow_or_lagging_node() {
    let (mut cluster, services) = faulty(Transport::Memory, 3).await;
    let nodes = cluster.configure(|builder| builder.queue_limit(1_100 * KIB).timeout(60 * SECOND)).unwrap();
    nodes.wait_connected().await.unwrap();
    cluster.faults(3).set(Direction::ToServer, Traffic::Hold);

    let bulk = tokio::spawn({
        let nodes = nodes.clone();
        async move {
            while nodes.nodes()[2].state() != NodeState::Lagging {
                nodes.quorum_call(&ECHO, text(&"x".repeat(256 * KIB))).majority().await.unwrap();
            }
        }
    });

    let call = |value| nodes.quorum_call(&ECHO, number(value)).uncancellable();
    let mut sent = 0;
    while !bulk.is_finished() {
        sent += 1;
        drop(call(sent).send());
        sleep(10 * MS).await;
    }
    drop(call(sent + 1).send());
    call(sent + 2).majority().await.unwrap();

    cluster.faults(3).set_both(Traffic::Forward);
    sleep(SECOND).await;

    let small: Vec<_> = numbers(&services[2]).into_iter().filter(|number| *number > 0).collect();
    assert_eq!(small, (1..=sent + 2).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn failing_call_waits_for_room_in_backlog() {
    const CALLS: u64 = 100;
    let (mut cluster, services) = faulty(Transport::Memory, 2).await;
    let nodes = cluster.configure(|builder| builder.queue_limit(64 * KIB)).unwrap();
    nodes.wait_connected().await.unwrap();
    cluster.kill(2).await;
    sleep(SECOND).await;

    for number in 0..CALLS {
        let call = nodes.quorum_call(&ECHO, Text { number, text: "x".repeat(16 * KIB) }).uncancellable();
        if number < CALLS / 2 {
            call.all().await.unwrap_err();
        } else {
            call.correctable(2).done().await.unwrap_err();
        }
    }

    sleep(SECOND).await;
    assert_eq!(numbers(&services[0]), (0..CALLS).collect::<Vec<_>>());
    assert_eq!(missed(&nodes), [0, CALLS]);
}

#[tokio::test(start_paused = true)]
async fn rejects_uncancellable_staged_calls_and_failovers() {
    let (_cluster, services, nodes) = connected(3).await;
    let call = || nodes.quorum_call(&SAFE, text("x"));
    let rpc = || nodes.nodes()[0].rpc(&SAFE, text("x"));
    let first = |error: QuorumError| error.nodes()[0].clone();
    let anything = |_: &mut ReplySet<Text>| Some(());

    for (error, name) in [
        (first(call().uncancellable().staged(Stage::balanced()).majority().await.unwrap_err()), "staged"),
        (first(call().staged(Stage::balanced()).uncancellable().send().first().await.unwrap_err()), "staged"),
        (
            first(call().staged(Stage::balanced()).uncancellable().quorum(anything).await.unwrap_err()),
            "staged",
        ),
        (rpc().uncancellable().failover(&nodes).await.unwrap_err(), "failover"),
        (rpc().failover(&nodes).uncancellable().await.unwrap_err(), "failover"),
        (rpc().uncancellable().failover_with(&nodes, |_| None).await.unwrap_err(), "failover"),
    ] {
        assert_eq!(error.status().map(Status::code), Some(Code::InvalidArgument));
        assert!(error.to_string().contains(name), "{error}");
        assert!(!error.is_ambiguous(), "{error}");
    }

    sleep(SECOND).await;
    assert!(services.iter().all(|service| numbers(service).is_empty()));
}

#[gorums_macros::service(crate = "::gorums_core")]
trait Front {
    /// Waits until its own call is cancelled, and then makes uncancellable calls.
    async fn call_late(&self, ctx: &ServerContext) -> Result<(), Status>;
    /// Waits for an uncancellable call to the local node, without releasing its turn.
    async fn call_self(&self, is_nested: bool) -> Result<(), Status>;
}

#[derive(Clone, Default)]
struct Gateway {
    nodes: Arc<Mutex<Option<Configuration>>>,
    results: Arc<Mutex<Vec<bool>>>,
}

impl Gateway {
    fn nodes(&self) -> Configuration {
        self.nodes.lock().unwrap().clone().unwrap()
    }
}

impl Front for Gateway {
    async fn call_late(&self, ctx: &ServerContext) -> Result<(), Status> {
        ctx.cancelled().await;
        let call =
            || -> QuorumCall<_, _> { self.nodes().quorum_call(&ECHO, text("sleep:100")).uncancellable() };
        drop(call().send());
        let is_ok = call().all().await.is_ok();
        self.results.lock().unwrap().push(is_ok);
        Ok(())
    }

    async fn call_self(&self, is_nested: bool) -> Result<(), Status> {
        if !is_nested {
            let error = self.nodes().nodes()[0].call_self(true).uncancellable().await.unwrap_err();
            assert!(matches!(error.kind(), NodeErrorKind::Status(_)), "{error}");
            assert!(error.is_ambiguous(), "{error}");
        }
        self.results.lock().unwrap().push(is_nested);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn uncancellable_call_does_not_inherit_handler_deadline_or_cancellation() {
    let (_cluster, services, nodes) = connected(1).await;
    let gateway = Gateway::default();
    *gateway.nodes.lock().unwrap() = Some(nodes);
    let served = gateway.clone();
    let mut front =
        Cluster::in_memory(1, move |_| Server::builder().add_service(FrontServer::new(served.clone()))).await;
    let front = front.configuration();

    front.nodes()[0].call_late().timeout(SECOND).await.unwrap_err();
    timeout(SECOND, front.nodes()[0].call_late()).await.unwrap_err();
    sleep(SECOND).await;

    assert_eq!(*gateway.results.lock().unwrap(), [true, true]);
    assert_eq!(numbers(&services[0]).len(), 4);
    assert_eq!(services[0].seen.cancelled.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn call_blocked_by_own_turn_fails_but_its_request_still_runs() {
    let gateway = Gateway::default();
    let nodes =
        Configuration::builder().local_node(1, FrontServer::new(gateway.clone())).connect_lazy().unwrap();
    *gateway.nodes.lock().unwrap() = Some(nodes.clone());

    nodes.nodes()[0].call_self(false).await.unwrap();
    sleep(SECOND).await;

    assert_eq!(*gateway.results.lock().unwrap(), [false, true]);
}
