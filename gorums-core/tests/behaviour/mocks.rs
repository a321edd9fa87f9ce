//! Mock nodes: how they are configured, how they reply, and what they record. No test here waits in real
//! time.

use std::time::Duration;

use crate::common::{COUNT, ECHO, NOTE, OnConfiguration, OnNode, Text, number, spawn, text};
use futures_util::{FutureExt, StreamExt};
use gorums_core::testing::{Direction, Held, MockMethod, MockNodes, MockOneWay, MockStream, Traffic};
use gorums_core::{Code, Methods, NodeErrorKind, QuorumErrorKind, Service, Status};
use tokio::time::Instant;

/// A handwritten equivalent of a generated mock.
#[derive(Clone, Debug)]
struct TestMock {
    echo: MockMethod<Text, Text>,
    note: MockOneWay<Text>,
    count: MockStream<Text, Text>,
}

impl Default for TestMock {
    fn default() -> Self {
        Self { echo: MockMethod::new(&ECHO), note: MockOneWay::new(&NOTE), count: MockStream::new(&COUNT) }
    }
}

impl Service for TestMock {
    const NAME: &'static str = "test.Test";

    fn register(self, methods: &mut Methods) {
        self.echo.register(methods);
        self.note.register(methods);
        self.count.register(methods);
    }
}

fn nodes(size: u32) -> MockNodes<TestMock> {
    MockNodes::new(size)
}

#[tokio::test(start_paused = true)]
async fn unconfigured_mock_returns_unimplemented() {
    let start = Instant::now();
    let nodes = nodes(3);

    let error = nodes.configuration().quorum_call(&ECHO, text("x")).all().await.unwrap_err();
    let status = error.nodes().iter().find_map(|error| error.status()).unwrap();
    assert_eq!(status.code(), Code::Unimplemented);
    assert_eq!(status.message(), "the mock of test.Test.Echo has no response configured");

    let mut updates = nodes.configuration().streaming_call(&COUNT, text("x")).send();
    let error = updates.next().await.unwrap().result.unwrap_err();
    assert_eq!(error.status().unwrap().code(), Code::Unimplemented);

    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn mock_returns_the_configured_replies() {
    let nodes = nodes(3);
    let configuration = nodes.configuration();
    nodes[0].echo.replies(number(1));
    nodes[1].echo.answers(|request| Ok(number(request.number * 2)));
    nodes.node(3).echo.fails(Status::aborted("no")).in_turn([Ok(number(30)), Err(Status::not_found("gone"))]);

    let mut seen = Vec::new();
    for round in 1..=4 {
        let replies = configuration.quorum_call(&ECHO, number(round)).send();
        let mut results: Vec<_> = replies
            .map(|reply| {
                let result = reply.result.map_err(|error| error.status().map(Status::code));
                (reply.node.get(), result.map(|message| message.number))
            })
            .collect()
            .await;
        results.sort_by_key(|(node, _)| *node);
        seen.push(results);
    }

    let third = [Ok(30), Err(Some(Code::NotFound)), Err(Some(Code::Aborted)), Err(Some(Code::Aborted))];
    for (round, (results, third)) in (1..).zip(seen.into_iter().zip(third)) {
        assert_eq!(results, [(1, Ok(1)), (2, Ok(round * 2)), (3, third)]);
    }
    for mock in &nodes {
        assert_eq!(mock.echo.calls(), 4);
        assert_eq!(mock.echo.requests(), [1, 2, 3, 4].map(number));
    }

    // The most recently configured behaviour takes precedence, and a closure can inspect the mock's recorded
    // calls.
    let mock = nodes[0].clone();
    nodes[0].echo.answers(move |_| Ok(number(mock.echo.calls() as u64)));
    assert_eq!(configuration.nodes()[0].rpc(&ECHO, text("x")).await.unwrap(), number(5));
}

#[tokio::test(start_paused = true)]
async fn hung_request_does_not_block_later_requests() {
    let nodes = nodes(3);
    let start = Instant::now();
    let configuration = nodes.configuration();
    nodes[0].echo.replies(number(1));
    nodes[1].echo.hangs();
    let held = nodes[2].echo.hold();
    nodes[2].echo.replies(number(3));

    let error = configuration.quorum_call(&ECHO, text("x")).majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    assert_eq!(start.elapsed(), Duration::from_secs(5));

    // The next request does not queue behind the ones that are still waiting.
    let all: Vec<_> =
        configuration.quorum_call(&ECHO, text("y")).timeout(Duration::from_secs(1)).send().collect().await;
    let ok: Vec<_> = all.iter().filter(|reply| reply.result.is_ok()).map(|reply| reply.node.get()).collect();
    assert!(ok == [1, 3] || ok == [3, 1], "{ok:?}");
    assert_eq!(nodes[1].echo.requests(), [text("x"), text("y")]);
    held.release(Ok(number(3)));
}

#[tokio::test(start_paused = true)]
async fn held_replies_arrive_in_release_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let nodes = nodes(3);
        let configuration = nodes.configuration();
        for released_before in [false, true] {
            let mut held: Vec<_> = nodes.iter().map(|mock| Some(mock.echo.hold())).collect();
            let replies = configuration.quorum_call(&ECHO, text("x")).send();
            for held in held.iter_mut().flatten() {
                if released_before {
                    assert_eq!(held.request().await, text("x"));
                }
            }

            for node in order {
                let held: Held<_, _> = held[node].take().unwrap();
                held.release(Ok(number(node as u64)));
                if !released_before {
                    // The request may not have reached the node yet.
                    nodes[node].echo.received(1).await;
                }
            }

            let arrived: Vec<_> = replies.map(|reply| reply.result.unwrap().number as usize).collect().await;
            if released_before {
                assert_eq!(arrived, order);
            } else {
                assert_eq!(arrived.len(), 3);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn held_request_fails_when_its_handle_is_dropped() {
    let nodes = nodes(1);
    drop(nodes[0].echo.hold());
    let error = nodes.configuration().nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
    assert_eq!(error.status().unwrap().message(), "the test dropped the handle that was holding this call");
}

#[tokio::test(start_paused = true)]
async fn held_request_observes_cancellation() {
    let nodes = nodes(1);
    let mut held = nodes[0].echo.hold();
    let call = nodes.configuration().nodes()[0].rpc(&ECHO, text("x")).send();
    assert_eq!(held.request().await, text("x"));

    drop(call);
    crate::common::within("the mock sees the cancellation", held.given_up()).await;
    held.release(Ok(number(1)));
}

#[tokio::test(start_paused = true)]
async fn one_way_calls_are_recorded_and_can_be_awaited() {
    let nodes = nodes(3);
    let (sender, mut done) = tokio::sync::mpsc::unbounded_channel();
    nodes[1].note.does(move |note| sender.send(note.number).unwrap());

    for sent in 1..=3 {
        nodes.configuration().multicast(&NOTE, number(sent)).send().unwrap();
    }

    for mock in &nodes {
        mock.note.received(3).await;
        assert_eq!(mock.note.requests(), [1, 2, 3].map(number));
        assert_eq!(mock.note.calls(), 3);
    }
    assert_eq!([done.recv().await, done.recv().await, done.recv().await], [Some(1), Some(2), Some(3)]);
}

#[tokio::test(start_paused = true)]
async fn streaming_mock_returns_the_configured_replies() {
    let nodes = nodes(3);
    let configuration = nodes.configuration();
    nodes[0].count.replies([number(1), number(2)]);
    nodes[1].count.answers(|request| Ok(vec![request])).in_turn([Err(Status::aborted("first"))]);
    let held = nodes[2].count.hold();
    nodes[2].count.fails(Status::data_loss("second"));

    let mut updates = configuration.streaming_call(&COUNT, number(9)).send();
    let mut arrived = Vec::new();
    for _ in 0..3 {
        arrived.push(updates.next().await.unwrap());
    }

    let results_from = |node, arrived: &[gorums_core::NodeReply<Text>]| -> Vec<_> {
        let from_node = arrived.iter().filter(|reply| reply.node.get() == node);
        from_node
            .map(|reply| reply.result.as_ref().map(|r| r.number).map_err(|e| e.status().unwrap().code()))
            .collect()
    };
    assert_eq!(results_from(1, &arrived), [Ok(1), Ok(2)]);
    assert_eq!(results_from(2, &arrived), [Err(Code::Aborted)]);

    held.send(number(30));
    assert_eq!(updates.next().await.unwrap().result.unwrap(), number(30));
    held.send(number(31));
    held.end();
    assert_eq!(updates.next().await.unwrap().result.unwrap(), number(31));
    assert!(updates.next().await.is_none());

    let again: Vec<_> = configuration.streaming_call(&COUNT, number(9)).send().collect().await;
    assert_eq!(results_from(1, &again), [Ok(1), Ok(2)]);
    assert_eq!(results_from(2, &again), [Ok(9)]);
    assert_eq!(results_from(3, &again), [Err(Code::DataLoss)]);

    // A hung stream never ends. A held stream ends with an error if the test drops its handle or calls `fail`
    // on it.
    nodes[0].count.hangs();
    drop(nodes[1].count.hold());
    let failed = nodes[2].count.hold();
    failed.send(number(1));
    failed.fail(Status::out_of_range("late"));

    let call = configuration.streaming_call(&COUNT, number(9)).timeout(Duration::from_secs(1));
    let last: Vec<_> = call.send().collect().await;
    assert_eq!(results_from(2, &last), [Err(Code::Cancelled)]);
    assert_eq!(results_from(3, &last), [Ok(1), Err(Code::OutOfRange)]);
    let hung = last.iter().find(|reply| reply.node.get() == 1).unwrap().result.as_ref().unwrap_err();
    assert!(matches!(hung.kind(), NodeErrorKind::DeadlineExceeded), "{hung}");
    assert_eq!(nodes[0].count.requests(), vec![number(9); 3]);
}

#[tokio::test(start_paused = true)]
async fn stopped_node_is_unavailable_until_restarted() {
    let nodes = nodes(3);
    let configuration = nodes.configuration();
    let other = nodes.configure(|builder| builder.timeout(Duration::from_secs(1))).unwrap();
    for mock in &nodes {
        mock.echo.replies(number(1));
    }

    configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();
    other.quorum_call(&ECHO, text("x")).all().await.unwrap();

    for _ in 0..3 {
        nodes.stop(2).await;
        nodes.stop(2).await;
        for configuration in [&configuration, &other] {
            let error = configuration.quorum_call(&ECHO, text("x")).all().await.unwrap_err();
            let node_error = error.nodes().iter().find(|error| error.node() == 2).unwrap();
            assert!(matches!(node_error.kind(), NodeErrorKind::Unavailable), "{node_error}");
            assert!(!node_error.is_ambiguous());
            configuration.quorum_call(&ECHO, text("x")).majority().await.unwrap();
        }

        nodes.start(2).await;
        nodes.start(2).await;
        configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();
        other.quorum_call(&ECHO, text("x")).all().await.unwrap();
    }

    // The mock keeps its recorded calls across restarts.
    assert_eq!(nodes[1].echo.calls(), 8);

    // A node can be stopped before it has ever been called.
    let fresh = self::nodes(1);
    fresh.stop(1).await;
    let error = fresh.configuration().nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
}

#[tokio::test(start_paused = true)]
async fn stopping_a_node_fails_its_in_flight_calls() {
    let nodes = nodes(1);
    let mut held = nodes[0].echo.hold();
    let call = nodes.configuration().nodes()[0].rpc(&ECHO, text("x")).send();
    held.request().await;

    nodes.stop(1).await;
    let error = call.await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
    assert!(error.is_ambiguous());
}

#[tokio::test(start_paused = true)]
async fn faults_can_be_injected_into_mock_links() {
    let nodes = nodes(1);
    nodes[0].echo.replies(number(1));
    nodes.faults(1).set_both(Traffic::Hold);

    let node = nodes.configuration().nodes()[0].clone();
    let error = node.rpc(&ECHO, text("x")).timeout(Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded | NodeErrorKind::Unavailable), "{error}");
    assert_eq!(nodes[0].echo.calls(), 0);
}

#[tokio::test(start_paused = true)]
async fn node_can_start_while_its_link_is_faulty() {
    let nodes = nodes(1);
    nodes[0].echo.replies(number(1));
    let node = nodes.configuration().nodes()[0].clone();
    for direction in [Direction::ToServer, Direction::ToClient] {
        for traffic in [Traffic::Hold, Traffic::Drop, Traffic::StopReading] {
            node.rpc(&ECHO, text("x")).await.unwrap();
            nodes.faults(1).set(direction, traffic);
            nodes.stop(1).await;
            crate::common::within("the node starts", nodes.start(1)).await;
            nodes.faults(1).set_both(Traffic::Forward);
            nodes.configuration().wait_connected().await.unwrap();
        }
    }
}

/// Dropping `MockNodes` stops the nodes, even if a handler is still hung.
#[tokio::test(start_paused = true)]
async fn dropping_mock_nodes_stops_their_tasks() {
    let before = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let nodes = nodes(3);
    nodes[0].echo.hangs();
    let call = nodes.configuration().quorum_call(&ECHO, text("x")).send();
    nodes[0].echo.received(1).await;

    drop((nodes, call));
    crate::common::eventually("all tasks end", || {
        tokio::runtime::Handle::current().metrics().num_alive_tasks() == before
    })
    .await;
}

/// Runs a future that is expected to panic, and returns the panic message.
async fn panic_of(future: impl Future<Output = ()> + Send + 'static) -> String {
    let panic = spawn(future).await.unwrap_err().into_panic();
    *panic.downcast().unwrap()
}

/// These panics would otherwise go unnoticed: a one-way call has no reply, and a quorum tolerates one failed
/// node.
#[tokio::test(start_paused = true)]
async fn failed_assertion_in_a_mock_fails_the_test() {
    let one_way = async {
        let nodes = nodes(3);
        nodes[1].note.does(|note| assert_eq!(note.number, 1, "wrong note"));
        nodes.configuration().multicast(&NOTE, number(2)).send().unwrap();
        nodes[1].note.received(1).await;
    };
    let panic = panic_of(one_way).await;
    assert!(panic.starts_with("the mock of test.Test.Note at node 2 panicked: assertion"), "{panic}");
    assert!(panic.contains("wrong note"), "{panic}");

    let quorum = async {
        let nodes = nodes(3);
        for mock in &nodes {
            mock.echo.replies(number(1));
        }
        nodes[2].echo.answers(|_| panic!("wrong request"));
        nodes.configuration().quorum_call(&ECHO, number(2)).majority().await.unwrap();
        nodes[2].echo.received(1).await;
    };
    assert_eq!(panic_of(quorum).await, "the mock of test.Test.Echo at node 3 panicked: wrong request");
}

/// If `received` returned earlier, a test could end before an assertion in the closure fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn received_waits_until_the_closure_has_finished() {
    let nodes = nodes(1);
    let (starts, mut started) = tokio::sync::mpsc::unbounded_channel();
    let (ends, end) = std::sync::mpsc::channel();
    nodes[0].note.does(move |_| {
        starts.send(()).unwrap();
        end.recv().unwrap();
    });

    nodes.configuration().multicast(&NOTE, number(1)).send().unwrap();
    started.recv().await.unwrap();
    assert_eq!(nodes[0].note.calls(), 1);
    assert!(nodes[0].note.received(1).now_or_never().is_none(), "the closure is still running");

    ends.send(()).unwrap();
    nodes[0].note.received(1).await;
}

/// When a wait times out, the panic message lists the requests that did arrive, by method and node.
#[tokio::test(start_paused = true)]
async fn wait_timeout_lists_the_received_requests() {
    let nodes = nodes(2);
    let note = nodes[1].note.clone();
    let text_of = |what: &str| format!("waited 60s for {what} to test.Test.");

    let waits = {
        let note = note.clone();
        async move { note.received(1).await }
    };
    let nothing = text_of("1 requests") + "Note at node 2, but no requests arrived";
    assert_eq!(panic_of(waits).await, nothing);

    for sent in 1..=4 {
        let _ = nodes.configuration().nodes()[0].rpc(&ECHO, number(sent)).await;
    }
    nodes.configuration().nodes()[1].unicast(&NOTE, number(7)).await.unwrap();
    note.received(1).await;

    let listing = "but only these requests arrived:
- test.Test.Echo at node 1 got 4, most recently [Text { text: \"\", number: 2 }, Text { text: \"\", number: 3 }, \
                Text { text: \"\", number: 4 }]
- test.Test.Note at node 2 got 1: [Text { text: \"\", number: 7 }]";
    let waits = async move { note.received(2).await };
    assert_eq!(panic_of(waits).await, text_of("2 requests") + "Note at node 2, " + listing);

    let mut held = nodes[1].echo.hold();
    let waits = async move { drop(held.request().await) };
    assert_eq!(panic_of(waits).await, text_of("the held request") + "Echo at node 2, " + listing);
}
