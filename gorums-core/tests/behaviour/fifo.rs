//! G1: a sender's calls reach each node in the order in which they were started, regardless of their type.
//! Handlers start in the same order, whether or not they release their turn.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{
    COUNT, Cluster, ECHO, NOTE, OnConfiguration, OnNode, SAFE, Test, Text, answering, spawn, within,
};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use gorums_core::testing::Traffic;
use gorums_core::{CallType, Configuration, Method, Node, Overflow, Replies, RpcFuture, Server, Service};
use proptest::prelude::*;
use tokio::time::{sleep, timeout};

/// One call in a randomly generated program.
#[derive(Clone, Copy, Debug)]
enum Step {
    QuorumSend,
    QuorumFirst,
    QuorumMajority,
    QuorumAll,
    RpcSend(usize),
    Rpc(usize),
    UnicastSend(usize),
    Unicast(usize),
    MulticastSend,
    Multicast,
    Streaming,
}

/// How the handler behaves: it returns immediately, yields first, or releases its turn and then yields.
#[derive(Clone, Copy, Debug)]
enum Handling {
    Immediate,
    Later,
    Released,
}

const NODES: usize = 3;

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        Just(Step::QuorumSend),
        Just(Step::QuorumFirst),
        Just(Step::QuorumMajority),
        Just(Step::QuorumAll),
        (0..NODES).prop_map(Step::RpcSend),
        (0..NODES).prop_map(Step::Rpc),
        (0..NODES).prop_map(Step::UnicastSend),
        (0..NODES).prop_map(Step::Unicast),
        Just(Step::MulticastSend),
        Just(Step::Multicast),
        Just(Step::Streaming),
    ]
}

fn handling() -> impl Strategy<Value = Handling> {
    prop_oneof![Just(Handling::Immediate), Just(Handling::Later), Just(Handling::Released)]
}

fn request(number: u64, handling: Handling) -> Text {
    let text = match handling {
        Handling::Immediate => "",
        Handling::Later => "yield",
        Handling::Released => "yield-release",
    };
    Text { text: text.into(), number }
}

/// Runs a program and compares what each node saw with what was sent to it.
async fn run(program: &[(Step, Handling)]) {
    let cluster = Cluster::start(NODES as u64 - 1).await;
    let local = Test::new(NODES as u64);
    let configuration = Configuration::builder()
        .nodes(cluster.addresses.iter().map(ToString::to_string))
        .local_node(NODES as u32, local.clone())
        .connect_lazy()
        .unwrap();

    let mut expected = vec![Vec::new(); NODES];
    let mut sent = Sent::default();
    for (number, &(step, handling)) in (1..).zip(program) {
        let target = make_call(&configuration, step, request(number, handling), &mut sent).await;
        for (node, expected) in expected.iter_mut().enumerate() {
            if target.is_none_or(|target| target == node) {
                expected.push(number);
            }
        }
    }

    sent.finish().await;
    configuration.quorum_call(&ECHO, Text::default()).all().await.unwrap();
    for expected in &mut expected {
        expected.push(0);
    }

    assert_eq!(cluster.seen(0), expected[0], "node 1");
    assert_eq!(cluster.seen(1), expected[1], "node 2");
    assert_eq!(*local.seen.numbers.lock().unwrap(), expected[2], "the local node");
    for node in cluster.nodes.iter().chain([&local]) {
        assert_eq!(node.seen.overlaps.load(Ordering::SeqCst), 0, "a handler started before its turn");
    }
    assert_eq!(configuration.pending(), 0);
    configuration.close().await;
}

/// Calls whose replies are not checked until the end of the program.
#[derive(Default)]
struct Sent {
    replies: Vec<Replies<Text>>,
    rpcs: Vec<RpcFuture<Text>>,
}

impl Sent {
    async fn finish(self) {
        for replies in self.replies {
            let replies: Vec<_> = replies.collect().await;
            assert!(replies.iter().all(|reply| reply.result.is_ok()), "{replies:?}");
        }
        for rpc in self.rpcs {
            rpc.await.unwrap();
        }
    }
}

/// Makes a call. Returns the index of its target node, or `None` if it goes to all nodes.
async fn make_call(
    configuration: &Configuration,
    step: Step,
    request: Text,
    sent: &mut Sent,
) -> Option<usize> {
    let node = |index: usize| &configuration.nodes()[index];
    match step {
        Step::QuorumSend => sent.replies.push(configuration.quorum_call(&ECHO, request).send()),
        Step::QuorumFirst => drop(configuration.quorum_call(&ECHO, request).first().await.unwrap()),
        Step::QuorumMajority => drop(configuration.quorum_call(&ECHO, request).majority().await.unwrap()),
        Step::QuorumAll => drop(configuration.quorum_call(&ECHO, request).all().await.unwrap()),
        Step::MulticastSend => configuration.multicast(&NOTE, request).send().unwrap(),
        Step::Multicast => configuration.multicast(&NOTE, request).all().await.unwrap(),
        Step::Streaming => sent.replies.push(configuration.streaming_call(&COUNT, request).send()),
        Step::RpcSend(index) => sent.rpcs.push(node(index).rpc(&ECHO, request).send()),
        Step::Rpc(index) => drop(node(index).rpc(&ECHO, request).await.unwrap()),
        Step::UnicastSend(index) => node(index).unicast(&NOTE, request).send().unwrap(),
        Step::Unicast(index) => node(index).unicast(&NOTE, request).await.unwrap(),
    }

    match step {
        Step::RpcSend(index) | Step::Rpc(index) | Step::UnicastSend(index) | Step::Unicast(index) => {
            Some(index)
        }
        _ => None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn calls_stay_in_order_on_two_threads(program in prop::collection::vec((step(), handling()), 0..80)) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(within("program", run(&program)));
    }

    #[test]
    fn calls_stay_in_order_on_one_thread(program in prop::collection::vec((step(), handling()), 0..80)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(within("program", run(&program)));
    }
}

/// G1 across a reconnect: if a stream breaks after delivering an idempotent request and then a one-way
/// message, the message is still handled, but does not overtake the request.
#[tokio::test(start_paused = true)]
async fn resent_request_is_not_overtaken_by_later_message() {
    let (mut cluster, nodes) = crate::common::faulty(crate::common::Transport::Memory, 1).await;
    let configuration = cluster.configuration();
    let node = &configuration.nodes()[0];
    let numbered = |text: &str, number| Text { text: text.into(), number };

    let _busy = node.rpc(&ECHO, numbered("sleep:200", 1)).send();
    let minute = Duration::from_secs(60);
    let again = node.rpc(&SAFE, numbered("", 2)).wait_for_ready(true).timeout(minute).send();
    node.unicast(&NOTE, numbered("", 3)).send().unwrap();
    let numbers = || nodes[0].seen.numbers.lock().unwrap().clone();
    within("the first request", async {
        while numbers().is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;

    // All three requests were written together. Block new connections until the last one has been handled.
    cluster.faults(1).set_both(Traffic::Hold);
    cluster.faults(1).reset();
    within("the one-way message", async {
        while !numbers().contains(&3) {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;

    cluster.faults(1).set_both(Traffic::Forward);
    again.await.unwrap();

    let mut first = numbers();
    let mut known = std::collections::HashSet::new();
    first.retain(|number| known.insert(*number));
    assert_eq!(first, [1, 2, 3], "handled: {:?}", numbers());
}

/// G1 across a reconnect: an expired request must not run on the new stream. The server reads the resent copy
/// late, so the timeout in that copy alone would not show that the request has expired.
#[tokio::test(start_paused = true)]
async fn request_that_expired_on_broken_stream_does_not_run_on_new_stream() {
    // The request expires either just before its turn comes, or long before.
    for busy in ["sleep:2005", "sleep:4000"] {
        let (mut cluster, nodes) = crate::common::faulty(crate::common::Transport::Memory, 1).await;
        let configuration = cluster.configuration();
        let node = &configuration.nodes()[0];
        let numbered = |text: &str, number| Text { text: text.into(), number };
        node.rpc(&ECHO, numbered("", 1)).await.unwrap();

        let _busy = node.rpc(&ECHO, numbered(busy, 2)).send();
        let expires =
            node.rpc(&SAFE, numbered("", 3)).wait_for_ready(true).timeout(Duration::from_secs(2)).send();
        node.unicast(&NOTE, numbered("", 4)).send().unwrap();

        sleep(Duration::from_millis(100)).await;
        cluster.faults(1).reset();
        expires.await.unwrap_err();
        node.rpc(&SAFE, numbered("", 5)).await.unwrap();

        assert_eq!(*nodes[0].seen.numbers.lock().unwrap(), [1, 2, 4, 5], "{busy}");
    }
}

const MEET: Method<Text, Text> = Method::prost("test.Meeting.Meet", CallType::QuorumCall).concurrent();

/// State for handlers that all wait for one another at a barrier.
#[derive(Clone)]
struct Meeting {
    barrier: Arc<tokio::sync::Barrier>,
    started: Arc<Mutex<Vec<u64>>>,
}

fn meeting_service(meeting: Meeting) -> impl Service {
    answering(&MEET, meeting, |meeting, ctx, request: Text| async move {
        // Keep the context alive, because dropping it would release the turn.
        let _ctx = ctx;
        meeting.started.lock().unwrap().push(request.number);
        meeting.barrier.wait().await;
        Ok(request)
    })
}

/// Handlers for a concurrent method start in order, without waiting for the previous one to return.
#[tokio::test]
async fn concurrent_handlers_start_in_order_without_blocking() {
    let meeting = Meeting { barrier: Arc::new(tokio::sync::Barrier::new(100)), started: Arc::default() };
    let shared = meeting.clone();
    let server = move |_| Server::builder().add_service(meeting_service(shared.clone()));
    let mut cluster = gorums_core::testing::Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();

    let meet = |number| configuration.quorum_call(&MEET, Text { number, ..Text::default() }).send();
    let sent: Vec<_> = (0..100).map(meet).collect();
    for replies in sent {
        within("all handlers to start", replies.all()).await.unwrap();
    }

    assert_eq!(*meeting.started.lock().unwrap(), (0..100).collect::<Vec<_>>());
    drop(configuration);
    cluster.finish().await;
}

/// How the caller treats a call in a program with a lagging node.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// The caller waits for a majority in the background, while making further calls.
    Awaited,
    /// The caller abandons the call after this many milliseconds.
    Abandoned(u64),
    /// A one-way message that the caller does not wait for.
    OneWay(Overflow),
    /// A one-way message for which the caller waits only until it is queued.
    Queued,
}

fn fate() -> impl Strategy<Value = Fate> {
    let overflow = prop_oneof![Just(Overflow::Fail), Just(Overflow::DropNewest), Just(Overflow::DropOldest)];
    prop_oneof![
        5 => Just(Fate::Awaited),
        1 => (0..60_u64).prop_map(Fate::Abandoned),
        1 => overflow.prop_map(Fate::OneWay),
        1 => Just(Fate::Queued),
    ]
}

/// Runs one sender's calls in sequence on three nodes. Node 3 takes `slow` ms per call or, if `slow` is
/// `None`, receives nothing until all calls have been made.
async fn run_while_one_lags(program: Vec<(Fate, usize)>, limit: usize, slow: Option<u64>) {
    let (mut cluster, nodes) = crate::common::faulty(crate::common::Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.queue_limit(limit)).unwrap();
    if slow.is_none() {
        configuration.quorum_call(&ECHO, Text::default()).all().await.unwrap();
        cluster.faults(3).set_both(Traffic::Hold);
    }

    let mut calls = Vec::new();
    for (number, (fate, padding)) in (1..).zip(program) {
        // If node 3 is not receiving, make the messages long enough to fill its transport.
        let message = Text { text: " ".repeat(padding * if slow.is_none() { 200 } else { 1 }), number };
        let mut call = configuration.quorum_call(&ECHO, message.clone());
        let mut note = configuration.multicast(&NOTE, message);
        if let Some(slow) = slow {
            // Node 3 sleeps while holding its turn.
            let request = move |original: &Text, node: &Node| {
                let text = if node.id().get() == 3 { format!("sleep:{slow}") } else { original.text.clone() };
                Some(Text { text, number })
            };
            call = call.map_request(request);
            note = note.map_request(request);
        }

        let mut ending: BoxFuture<'static, ()> = match fate {
            Fate::Awaited => Box::pin(async { drop(call.majority().await.unwrap()) }),
            Fate::Abandoned(after) => Box::pin(async move {
                let _ = timeout(Duration::from_millis(after), call.all()).await;
            }),
            Fate::OneWay(overflow) => Box::pin(async move { drop(note.overflow(overflow).send()) }),
            Fate::Queued => Box::pin(async { drop(note.queued().await) }),
        };

        // Poll the call once, which fixes its position in the order.
        if (&mut ending).now_or_never().is_none() {
            calls.push(spawn(ending));
        }
    }

    if slow.is_none() {
        sleep(Duration::from_millis(100)).await;
        cluster.faults(3).set_both(Traffic::Forward);
    }
    for call in calls {
        within("every call ends", call).await.unwrap();
    }

    // Wait for the slow node to drain its backlog.
    sleep(Duration::from_secs(5)).await;
    for (index, node) in nodes.iter().enumerate() {
        let seen = node.seen.numbers.lock().unwrap();
        let id = index + 1;
        assert!(seen.is_sorted_by(|first, next| first < next), "node {id}: {seen:?}");
        assert_eq!(node.seen.overlaps.load(Ordering::SeqCst), 0, "node {id}: {seen:?}");
    }
    assert_eq!(configuration.pending(), 0);

    drop(configuration);
    cluster.finish().await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// G1 and G3 also hold when calls wait for room, are abandoned, or leave a slow node behind.
    #[test]
    fn calls_stay_in_order_while_one_node_lags(
        program in prop::collection::vec((fate(), 0..300_usize), 0..80), limit in 1..3_000_usize,
        slow in prop::option::of(1..50_u64),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run_while_one_lags(program, limit, slow));
    }
}
