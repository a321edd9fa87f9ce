//! A latency target keeps an overloaded method's queue short. The nodes can answer 200 calls per second.

use std::iter::repeat_with;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use gorums_core::testing::{Network, Traffic};
use gorums_core::{
    Backoff, CallType, Configuration, Method, Methods, Node, NodeErrorKind, NodeTarget, QuorumCall,
    QuorumTarget, Retry, Server, ServerBuilder, ServerError, Stage,
};
use test_support::{ServiceFn, service_fn, tonic_client};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::world::{
    IDEMPOTENT, Kind, Log, MS, Outcome, PARALLEL, SECOND, SERIAL, SHARED, SHARED_READ, WHOLE_RUN, Work,
    World, call,
};

const TARGET: Duration = Duration::from_millis(60);

fn world(method: &'static Kind) -> World {
    World::with_servers(Network::new(), 3, || Server::builder().latency_target(method.name(), TARGET))
}

fn median(mut latencies: Vec<Duration>) -> Duration {
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}

#[tokio::test(start_paused = true)]
async fn overload_keeps_goodput_within_the_target_and_ends_with_the_load() {
    for (method, millis) in [(&SHARED, 20), (&SERIAL, 5)] {
        let world = world(method);
        let nodes = world.client().await;
        let log = Log::new();
        for (rate, seconds) in [(600.0, 3), (100.0, 2)] {
            log.offer(rate, seconds, None, || call(&nodes, method, millis, 0)).await;
        }
        sleep(SECOND).await;

        let latencies = log.latencies(Outcome::Ok, 1..3);
        assert!(latencies.len() >= 2 * 180, "{}", latencies.len());
        assert!(median(latencies) < TARGET);
        log.assert_no_errors(4..99);

        // Requests that missed the target still ran, and rejected calls ran nowhere.
        let counts = log.counts(WHOLE_RUN);
        assert_eq!(counts.failed, 0);
        assert_eq!(world.handled(), [counts.succeeded; 3]);
    }
}

/// Starts `rate` operations per second for 4 s. Returns the goodput and the median latency of those that
/// start in the last 2 s.
async fn offer<F>(rate: u32, operation: impl Fn() -> F) -> (usize, Duration)
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut ticks = interval(SECOND / rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut operations = JoinSet::new();
    for number in 0..4 * rate {
        ticks.tick().await;
        let (operation, start) = (operation(), Instant::now());
        operations.spawn(async move { (operation.await && number >= 2 * rate).then(|| start.elapsed()) });
    }

    let latencies: Vec<_> = operations.join_all().await.into_iter().flatten().collect();
    (latencies.len() / 2, median(latencies))
}

#[derive(Clone, Copy, Debug)]
enum Style {
    Rpc,
    Failover,
    All,
    Staged,
    Retried,
    Each,
    /// An `each` function that takes longer than the target, because it does other work after its call.
    SlowEach,
}

impl Style {
    const OTHER_WORK: Duration = Duration::from_millis(200);

    async fn succeeds(self, nodes: Configuration) -> bool {
        let rpc = |node: &Node| NodeTarget::rpc(node, &SHARED, Work { millis: 20, ..Work::default() });
        let quorum_call = || -> QuorumCall<_, _> { call(&nodes, &SHARED, 20, 0) };
        match self {
            Self::Rpc => rpc(&nodes.nodes()[0]).await.is_ok(),
            Self::Failover => rpc(&nodes.nodes()[0]).failover(&nodes).await.is_ok(),
            Self::All => quorum_call().all().await.is_ok(),
            Self::Staged => quorum_call().staged(Stage::balanced()).majority().await.is_ok(),
            Self::Retried => quorum_call().retry(Retry::up_to(3)).majority().await.is_ok(),
            Self::Each => nodes.each(move |node: Node| rpc(&node).into_future()).majority().await.is_ok(),
            Self::SlowEach => {
                let function = move |node: Node| async move {
                    let reply = rpc(&node).await;
                    sleep(Self::OTHER_WORK).await;
                    reply
                };
                nodes.each(function).majority().await.is_ok()
            }
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn target_applies_to_every_kind_of_call() {
    use Style::*;
    for style in [Rpc, Failover, All, Staged, Retried, Each, SlowEach] {
        let nodes = world(&SHARED).client().await;
        let other_work = if matches!(style, SlowEach) { Style::OTHER_WORK } else { Duration::ZERO };

        let (goodput, latency) = offer(1_000, || style.succeeds(nodes.clone())).await;
        eprintln!("{style:?}: {goodput}/s, {latency:?}");
        assert!(goodput >= 180, "{style:?}: {goodput}");
        assert!(latency <= TARGET + other_work, "{style:?}: {latency:?}");

        let (goodput, _) = offer(100, || style.succeeds(nodes.clone())).await;
        assert_eq!(goodput, 100, "{style:?}");
    }
}

/// The nodes see no queue, so the caller must have learned the target before the overload.
#[tokio::test(start_paused = true)]
async fn target_limits_a_queue_in_the_network() {
    let world = world(&PARALLEL);
    for link in &world.links {
        link.set_link(2 * MS, 8_000_000);
    }
    let nodes = world.client().await;
    let log = Log::new();
    log.offer(300.0, 4, None, || call(&nodes, &PARALLEL, 0, 10_000)).await;

    let latencies = log.latencies(Outcome::Ok, 2..4);
    assert!(latencies.len() >= 2 * 80, "{}", latencies.len());
    assert!(median(latencies) < TARGET);
}

#[tokio::test(start_paused = true)]
async fn target_does_not_affect_other_methods_or_calls_that_avoid_a_hung_node() {
    let world = world(&SHARED);
    let nodes = world.client().await;
    world.links[2].set_both(Traffic::Hold);
    let log = Log::new();
    tokio::join!(
        log.offer(100.0, 3, Some(1), || call(&nodes, &SHARED, 20, 0)),
        log.offer(100.0, 3, Some(2), || call(&nodes, &PARALLEL, 500, 0))
    );

    log.assert_no_errors(WHOLE_RUN);
}

/// Each call takes several times the target, because it waits for a node that it does not need.
#[tokio::test(start_paused = true)]
async fn target_does_not_count_a_calls_own_waiting() {
    let succeeds = async |waits_for: &str, nodes: Configuration| {
        let quorum_call = || call(&nodes, &IDEMPOTENT, 20, 0);
        let hedge = Stage::balanced_after(300 * MS).in_order();
        let rpc = || NodeTarget::rpc(&nodes.nodes()[0], &IDEMPOTENT, Work { millis: 20, ..Work::default() });
        match waits_for {
            "a failover" => rpc().failover(&nodes).timeout(SECOND).await.is_ok(),
            "a hedge" => quorum_call().staged(hedge).majority().await.is_ok(),
            _ => quorum_call().majority().grace(300 * MS).await.is_ok(),
        }
    };

    for waits_for in ["a failover", "a hedge", "a grace period"] {
        let world = world(&IDEMPOTENT);
        let nodes = world.client().await;
        let rate = 10;
        offer(rate, || succeeds(waits_for, nodes.clone())).await;

        world.nodes[0].slowdown.store(if waits_for == "a grace period" { 10 } else { 1_000 }, Relaxed);
        let (goodput, _) = offer(rate, || succeeds(waits_for, nodes.clone())).await;
        assert_eq!(goodput, rate as usize, "{waits_for}");
    }
}

/// The hung node reports no queue, but its share of the calls ends up in the queues of the other two.
#[tokio::test(start_paused = true)]
async fn overloaded_failovers_keep_their_goodput_beside_a_hung_node() {
    let world = world(&SHARED_READ);
    let nodes = world.client().await;
    let next_node = AtomicUsize::new(0);
    let failover = || {
        let first = &nodes.nodes()[next_node.fetch_add(1, Relaxed) % 3];
        let rpc = NodeTarget::rpc(first, &SHARED_READ, Work { millis: 20, ..Work::default() });
        let failover = rpc.retry(Retry::up_to(4).attempt_timeout(100 * MS)).failover(&nodes);
        async move { failover.await.is_ok() }
    };
    offer(30, &failover).await;

    world.nodes[0].slowdown.store(1_000, Relaxed);
    let (goodput, _) = offer(800, &failover).await;
    assert!(goodput >= 320, "two nodes can answer 400 calls per second, but answered {goodput}");
}

/// Calls keep retrying the third node, which fails immediately, while their other requests queue in the network.
#[tokio::test(start_paused = true)]
async fn retries_at_one_node_do_not_hide_the_queue_for_the_others() {
    let world = world(&IDEMPOTENT);
    for link in &world.links[..2] {
        link.set_link(2 * MS, 8_000_000);
    }
    world.nodes[2].failures_in_ten.store(10, Relaxed);
    let nodes = world.client().await;

    let retry = Retry::until_deadline().backoff(Backoff { initial: 10 * MS, max: 10 * MS });
    let log = Log::new();
    log.offer(300.0, 4, None, || call(&nodes, &IDEMPOTENT, 0, 10_000).retry(retry)).await;

    let latencies = log.latencies(Outcome::Ok, 2..4);
    assert!(latencies.len() >= 2 * 80, "{}", latencies.len());
    assert!(median(latencies) < TARGET);
}

/// The first node takes 200 ms to fail. The third is idle and reports no queue, but the calls wait at the
/// second, whose reports do not include the calls that are still waiting for the first.
#[tokio::test(start_paused = true)]
async fn failovers_are_shed_by_the_queue_of_the_node_that_answers_them() {
    let world = world(&SHARED_READ);
    let nodes = world.client().await;
    let broken = &world.nodes[0];
    broken.workers.add_permits(1_000);
    broken.slowdown.store(10, Relaxed);
    broken.failures_in_ten.store(10, Relaxed);

    let failover = || {
        let rpc = NodeTarget::rpc(&nodes.nodes()[0], &SHARED_READ, Work { millis: 20, ..Work::default() });
        let failover = rpc.failover(&nodes);
        async move { failover.await.is_ok() }
    };
    offer(30, failover).await;
    offer(600, failover).await;

    let (goodput, latency) = offer(600, failover).await;
    assert!(goodput >= 180, "{goodput}");
    assert!(latency < Duration::from_millis(200) + 2 * TARGET, "{latency:?}");
}

/// Another client keeps the fallback nodes overloaded with calls that cannot be rejected.
#[tokio::test(start_paused = true)]
async fn one_error_at_an_idle_node_does_not_get_its_failovers_rejected() {
    let world = world(&SHARED_READ);
    let nodes = world.client().await;
    let other = world.client().await;
    let fallbacks = other.select([2, 3]).unwrap();
    let failover = || {
        let rpc = NodeTarget::rpc(&nodes.nodes()[0], &SHARED_READ, Work { millis: 20, ..Work::default() });
        let failover = rpc.failover(&nodes).timeout(30 * SECOND);
        async move { failover.await.is_ok() }
    };

    let after_one_error = async {
        sleep(2 * SECOND).await;
        let rejection = NodeTarget::rpc(&nodes.nodes()[1], &SHARED_READ, Work::default()).await.unwrap_err();
        assert!(matches!(rejection.kind(), NodeErrorKind::Overloaded), "{rejection}");

        world.nodes[0].failures_in_ten.store(10, Relaxed);
        assert!(failover().await);
        world.nodes[0].failures_in_ten.store(0, Relaxed);

        futures_util::future::join_all([(); 5].map(|()| failover())).await
    };
    let log = Log::new();
    let overload = log.offer(300.0, 6, None, || call(&fallbacks, &SHARED_READ, 20, 0).essential(true));

    let (successes, ()) = tokio::join!(after_one_error, overload);
    assert_eq!(successes, [true; 5]);
}

/// Admission control measures a failover together with the RPCs to its first node.
#[tokio::test(start_paused = true)]
async fn rpcs_that_fail_slowly_do_not_get_failovers_rejected() {
    let world = world(&IDEMPOTENT);
    let nodes = world.client().await;
    let rpc = || NodeTarget::rpc(&nodes.nodes()[0], &IDEMPOTENT, Work { millis: 20, ..Work::default() });
    let failover = || {
        let failover = rpc().failover(&nodes);
        async move { failover.await.is_ok() }
    };
    let is_sent = || {
        let rpc = rpc();
        async move { !rpc.await.is_err_and(|error| matches!(error.kind(), NodeErrorKind::Overloaded)) }
    };
    offer(30, failover).await;

    world.nodes[0].slowdown.store(20, Relaxed);
    world.nodes[0].failures_in_ten.store(10, Relaxed);
    let ((sent, _), (goodput, _)) = tokio::join!(offer(100, is_sent), offer(30, failover));
    assert_eq!(sent, 100);
    assert_eq!(goodput, 30);
}

/// Only the other client's calls have failed at the first node, so the new client cannot know that it is broken.
#[tokio::test(start_paused = true)]
async fn node_that_fails_slowly_does_not_get_a_new_clients_failovers_rejected() {
    let failover = |nodes: &Configuration| {
        let rpc = NodeTarget::rpc(&nodes.nodes()[0], &IDEMPOTENT, Work { millis: 20, ..Work::default() });
        let failover = rpc.failover(nodes);
        async move { failover.await.is_ok() }
    };
    let world = world(&IDEMPOTENT);
    let busy = world.client().await;
    offer(30, || failover(&busy)).await;

    world.nodes[0].slowdown.store(20, Relaxed);
    world.nodes[0].failures_in_ten.store(10, Relaxed);
    offer(30, || failover(&busy)).await;

    let new = world.client().await;
    let first_calls = async {
        // The nodes' reports reach the new client in the meantime.
        sleep(SECOND).await;
        futures_util::future::join_all([(); 5].map(|()| failover(&new))).await
    };
    let ((goodput, _), successes) = tokio::join!(offer(30, || failover(&busy)), first_calls);
    assert_eq!(goodput, 30);
    assert_eq!(successes, [true; 5]);
}

fn stuck_call(nodes: &Configuration) -> QuorumCall<Work, u64> {
    QuorumTarget::quorum_call(nodes, &SHARED, Work { is_stuck: true, ..Work::default() }).timeout(30 * SECOND)
}

#[tokio::test(start_paused = true)]
async fn stuck_requests_do_not_prolong_an_overload() {
    let world = world(&SHARED);
    let nodes = world.client().await;

    let log = Log::new();
    let spike = async {
        for (rate, seconds) in [(100.0, 2), (600.0, 1), (100.0, 10)] {
            log.offer(rate, seconds, Some(1), || call(&nodes, &SHARED, 20, 0)).await;
        }
    };
    let others = Log::new();
    tokio::join!(spike, others.offer(2.0, 13, Some(2), || stuck_call(&nodes)));

    assert!(log.counts(2..3).rejected > 0, "the spike should be an overload");
    log.assert_no_errors(10..99);
}

/// Overloads the nodes with a burst that ends in stuck requests, so that none of the others can overtake them.
async fn start_burst_with_stuck_tail(nodes: &Configuration) {
    let work = || call(nodes, &SHARED, 20, 0).timeout(30 * SECOND);
    Log::new().offer(100.0, 2, None, || call(nodes, &SHARED, 20, 0)).await;

    let burst = Log::new();
    for call in repeat_with(work).take(100).chain(repeat_with(|| stuck_call(nodes)).take(20)) {
        tokio::spawn(burst.clone().run(call));
    }
}

#[tokio::test(start_paused = true)]
async fn stuck_requests_do_not_get_every_call_rejected() {
    let world = world(&SHARED);
    let nodes = world.client().await;
    start_burst_with_stuck_tail(&nodes).await;

    let log = Log::new();
    log.offer(100.0, 5, None, || call(&nodes, &SHARED, 20, 0).timeout(30 * SECOND)).await;

    assert!(log.counts(0..2).rejected > 0, "the burst should be an overload");
    log.assert_no_errors(3..99);
}

/// After the burst, the only handlers that wait for anything are the stuck ones.
#[tokio::test(start_paused = true)]
async fn handlers_that_return_immediately_overtake_stuck_requests() {
    let world = world(&SHARED);
    let nodes = world.client().await;
    start_burst_with_stuck_tail(&nodes).await;

    let log = Log::new();
    let others = Log::new();
    tokio::join!(
        log.offer(100.0, 10, None, || call(&nodes, &SHARED, 0, 0).timeout(30 * SECOND)),
        others.offer(2.0, 10, Some(1), || stuck_call(&nodes))
    );

    assert!(log.counts(0..2).rejected > 0, "the burst should be an overload");
    log.assert_no_errors(3..99);
}

/// Stuck requests keep arriving, so no probe is ever due. Only the gRPC calls can show that the node is idle.
#[tokio::test(start_paused = true)]
async fn plain_grpc_handlers_that_return_immediately_overtake_stuck_requests() {
    let server = || Server::builder().latency_target(SHARED.name(), TARGET).plain_grpc(true);
    let world = World::with_servers(Network::new(), 1, server);
    let nodes = world.client().await;
    let other = world.client().await;
    start_burst_with_stuck_tail(&nodes).await;

    let channel = tonic_client::channel(world.network.clone(), "0");
    let around_a_grpc_call = async {
        sleep(3 * SECOND).await;
        let rejection = call(&other, &SHARED, 20, 0).all().await.unwrap_err();
        assert!(rejection.is_overloaded(), "{rejection}");

        let mut request = tonic::Request::new(vec![Work::default()]);
        request.set_timeout(SECOND);
        tonic_client::call(&channel, "/load.Node/Shared", request).await.unwrap();

        sleep(SECOND).await;
        call(&other, &SHARED, 20, 0).all().await.unwrap();
    };
    let log = Log::new();
    tokio::join!(around_a_grpc_call, log.offer(5.0, 5, None, || stuck_call(&nodes).essential(true)));
}

/// The requests that wait for the only worker are overtaken, so they look stuck. There are too many clients for
/// any of them to detect the overload by itself.
#[tokio::test(start_paused = true)]
#[ignore = "slow: minutes of load in virtual time"]
async fn overloaded_lock_is_shed_although_other_requests_overtake_its_queue() {
    for seed in 0..8 {
        let world = World::with_servers(Network::new(), 1, || {
            Server::builder().latency_target(SHARED.name(), TARGET)
        });
        world.nodes[0].workers.forget_permits(3);
        let clients = futures_util::future::join_all([(); 20].map(|()| world.client())).await;
        let next_client = AtomicUsize::new(0);
        let start = |millis, skips_workers| {
            let nodes = &clients[next_client.fetch_add(1, Relaxed) % clients.len()];
            let work = Work { millis, skips_workers, ..Work::default() };
            QuorumTarget::quorum_call(nodes, &SHARED, work).timeout(2 * SECOND)
        };

        let (log, others) = (Log::new(), Log::new());
        tokio::join!(
            log.offer(250.0, 10, Some(2 * seed), || start(20, false)),
            others.offer(125.0, 10, Some(2 * seed + 1), || start(2, true))
        );

        let counts = log.counts(6..10);
        assert!(counts.succeeded >= 4 * 45, "the worker can answer 50 calls per second: {counts:?}");
        assert_eq!(counts.failed, 0, "{counts:?}");
    }
}

/// With so short a target, a handful of hung handlers look like a full queue.
#[tokio::test(start_paused = true)]
async fn calls_recover_from_hung_handlers_with_a_target() {
    let world = world(&PARALLEL);
    let nodes = world.client().await;
    let work = |millis| call(&nodes, &PARALLEL, millis, 0).timeout(SECOND);
    let log = Log::new();
    log.offer(20.0, 1, None, || work(20)).await;
    log.offer(20.0, 1, None, || work(u32::MAX / 8)).await;

    world.nodes.iter().for_each(|node| node.slowdown.store(5, Relaxed));
    log.offer(50.0, 1, None, || work(20)).await;
    world.nodes.iter().for_each(|node| node.slowdown.store(1, Relaxed));
    let heartbeats = Log::new();
    tokio::join!(
        log.offer(20.0, 7, None, || work(20)),
        heartbeats.offer(5.0, 7, None, || work(20).essential(true))
    );

    assert!(log.counts(2..4).rejected > 0, "the slow handlers should look like an overload");
    log.assert_no_errors(8..99);
}

/// The handlers hold their thread for 5 ms without awaiting, like handlers that compute.
#[tokio::test]
#[ignore = "slow: seconds of load in real time"]
async fn target_applies_to_cpu_bound_handlers_over_tcp() {
    static INLINE: Kind = Method::prost("load.Node.Inline", CallType::QuorumCall);
    static IN_TASK: Kind = Method::prost("load.Node.InTask", CallType::QuorumCall).parallel();

    for method in [&INLINE, &IN_TASK] {
        let service = service_fn(move |methods| {
            methods.two_way(method, &std::sync::Arc::new(()), async |_, _, _| {
                std::thread::sleep(5 * MS);
                Ok(0)
            });
        });
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let server = Server::builder().add_service(service).latency_target(method.name(), TARGET);
        let server = runtime.spawn(server.bind("127.0.0.1:0")).await.unwrap().unwrap();
        let nodes = Configuration::builder().nodes([server.local_addr()]);
        runtime.spawn(server.serve());
        let nodes = nodes.connect().await.unwrap();

        let (goodput, latency) = offer(600, || {
            let call = call(&nodes, method, 0, 0).all();
            async { call.await.is_ok() }
        })
        .await;
        runtime.shutdown_background();

        // Without a target, the calls would take seconds. The margin is for busy machines.
        eprintln!("{}: {goodput}/s, {latency:?}", method.name());
        assert!(goodput >= 50 && latency < 8 * TARGET, "{}: {goodput}/s, {latency:?}", method.name());
    }
}

static NOTE: Method<Work, ()> = Method::prost("load.Node.Note", CallType::Multicast);

fn service() -> ServiceFn {
    service_fn(|methods| {
        let state = std::sync::Arc::new(());
        methods.two_way(&SHARED, &state, async |_, _, _| Ok(0));
        methods.one_way(&NOTE, &state, async |_, _, _| {});
    })
}

#[tokio::test]
async fn setting_for_a_wrong_method_is_an_error_at_startup() {
    type Setter = fn(ServerBuilder) -> ServerBuilder;
    let settings: [(Setter, _); 3] = [
        (|server| server.latency_target("load.Node.shared", TARGET), "`latency_target`"),
        (|server| server.latency_target(NOTE.name(), TARGET), "`latency_target`"),
        (|server| server.max_concurrent_handlers("Shared", 1), "`max_concurrent_handlers`"),
    ];
    for (set, name) in settings {
        let server = || set(Server::builder()).add_service(service());
        for error in [
            server().bind("127.0.0.1:0").await.unwrap_err(),
            server().with_listener(std::net::TcpListener::bind("127.0.0.1:0").unwrap()).unwrap_err(),
            server().serve_with_incoming(Network::new().listen("node:1")).await.unwrap_err(),
        ] {
            assert!(matches!(error, ServerError::UnknownMethod { .. }), "{error}");
            assert!(error.to_string().contains(name) && error.to_string().contains(SHARED.name()), "{error}");
        }
    }
}

#[test]
#[should_panic(expected = "`latency_target` names the method \"Shared\"")]
fn setting_for_a_wrong_method_panics_where_no_error_can_be_returned() {
    _ = Configuration::builder().local_node(1, Methods::from(service()).latency_target("Shared", TARGET));
}
