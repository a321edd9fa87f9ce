//! When a connection ends, every call on it fails promptly with the right kind of error.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, NodeError, NodeErrorKind, QuorumErrorKind, RpcFuture};
use tokio::sync::Barrier;
use tokio::time::Instant;

use crate::common::talk::{
    ASK, ASK_IDEMPOTENT, Busy, DRAIN, IGNORE_CANCEL, Line, Talk, Talks, line, talking, wait_until_no_talks,
};
use crate::common::{OnConfiguration, OnNode, Transport, end_within, eventually, on_each_transport, within};
use crate::common::{rng::TestRng, spawn};

on_each_transport!(
    close_ends_busy_talks,
    server_shutdown_ends_busy_talks,
    server_abort_ends_busy_talks,
    racing_cancel_close_and_reset_end_every_call,
    close_ends_idle_talks,
    close_ends_calls_whose_handlers_ignore_cancellation,
    connection_reset_ends_every_call,
    node_restart_ends_every_call,
);

end_within!(
    LIMIT: close_ends_busy_talks,
    server_shutdown_ends_busy_talks,
    server_abort_ends_busy_talks,
    racing_cancel_close_and_reset_end_every_call,
    close_ends_idle_talks,
    close_ends_calls_whose_handlers_ignore_cancellation,
);

/// The time limit used by the original tests.
const LIMIT: Duration = Duration::from_secs(5);

/// Awaits `end`, and asserts that it took at least `least`.
async fn ends<T>(what: &str, least: Duration, end: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let result = within(what, end).await;
    let took = start.elapsed();
    assert!(took >= least, "{what} took only {took:?}");
    result
}

/// Starts a one-node cluster, and creates a configuration with a short drain timeout and a short backoff.
async fn one_node(transport: Transport) -> (Cluster, Talks, Configuration) {
    let (mut cluster, nodes) = talking(transport, 1).await;
    let backoff = gorums_core::Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(5) };
    let configuration = cluster.configure(|builder| builder.drain_timeout(DRAIN).backoff(backoff)).unwrap();
    let [node] = nodes.try_into().unwrap_or_else(|_| panic!("one node"));
    (cluster, node, configuration)
}

/// Asserts that every talk failed because its configuration was closed.
async fn assert_all_closed(busy: Busy) {
    for ended in busy.ends().await {
        let error = ended.unwrap();
        assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error}");
    }
}

/// Asserts that every talk failed because its connection was lost.
async fn assert_all_lost(busy: Busy) {
    for ended in busy.ends().await {
        let error = ended.unwrap();
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
        assert!(error.is_ambiguous(), "{error}");
    }
}

/// I7: closing a configuration waits for in-flight calls no longer than its drain timeout.
///
/// Based on `TestStress_ShutdownDuringActivity`.
async fn close_ends_busy_talks(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let busy = Busy::start(&configuration, 20).await;

    ends("close", DRAIN, configuration.close()).await;
    assert_all_closed(busy).await;

    let error = configuration.nodes()[0].rpc(&ASK, line(1, 1)).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error}");
    assert!(!error.is_ambiguous(), "{error}");

    wait_until_no_talks(&node).await;
    assert_eq!(node.cancelled(), 20);
    cluster.finish().await;
}

/// I7: a server waits for its handlers no longer than its drain timeout.
///
/// Based on `TestStress_ShutdownDuringActivity`, but shuts down the server instead of the client.
async fn server_shutdown_ends_busy_talks(transport: Transport) {
    let (mut cluster, node, configuration) = one_node(transport).await;
    let busy = Busy::start(&configuration, 20).await;
    let handle = cluster.server(1).unwrap().clone();

    ends("shutdown", Duration::ZERO, cluster.stop(1)).await;
    assert_eq!(node.open(), 0);
    assert_eq!(handle.stats().handlers, 0);
    assert_eq!(handle.stats().streams, 0);
    assert_all_lost(busy).await;

    drop(configuration);
    cluster.finish().await;
}

/// I7: an aborted server does not wait for its handlers.
///
/// Based on `TestStress_ShutdownDuringActivity`, but aborts the server instead of closing the client.
async fn server_abort_ends_busy_talks(transport: Transport) {
    let (mut cluster, node, configuration) = one_node(transport).await;
    let busy = Busy::start(&configuration, 20).await;
    let handle = cluster.server(1).unwrap().clone();

    ends("abort", Duration::ZERO, handle.abort()).await;
    assert_eq!(node.open(), 0);
    assert_eq!(handle.stats().handlers, 0);
    assert_eq!(handle.stats().streams, 0);
    assert_all_lost(busy).await;

    cluster.stop(1).await;
    drop(configuration);
    cluster.finish().await;
}

/// I1, I7: every call ends, no matter how a cancellation, a `close` and a connection reset are interleaved.
///
/// Based on `TestStress_ConcurrentCancelCloseTransportClose`.
async fn racing_cancel_close_and_reset_end_every_call(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let busy = Busy::start(&configuration, 10).await;
    let rng = TestRng::new();
    let start = Arc::new(Barrier::new(3));

    let cancel = {
        let cancels = busy.cancels.clone();
        let rng = rng.for_task(1);
        let start = start.clone();
        spawn(async move {
            start.wait().await;
            for cancel in cancels {
                rng.pause(30).await;
                cancel.cancel();
            }
        })
    };
    let close = {
        let configuration = configuration.clone();
        let rng = rng.for_task(2);
        let start = start.clone();
        spawn(async move {
            start.wait().await;
            rng.pause(300).await;
            configuration.close().await;
        })
    };
    let kill = {
        let faults = cluster.faults(1).clone();
        let rng = rng.for_task(3);
        spawn(async move {
            start.wait().await;
            rng.pause(300).await;
            faults.reset();
        })
    };
    for ended in ends("all three", Duration::ZERO, join_all([cancel, close, kill])).await {
        ended.unwrap();
    }

    for error in busy.ends().await.into_iter().flatten() {
        let kind = error.kind();
        assert!(matches!(kind, NodeErrorKind::Closed | NodeErrorKind::ConnectionLost), "{error}");
    }
    assert_eq!(configuration.pending(), 0);
    assert_eq!(configuration.nodes()[0].pending(), 0);
    wait_until_no_talks(&node).await;
    cluster.finish().await;
}

/// I7: closing a configuration ends calls whose handlers are waiting for input from the caller.
///
/// Based on `TestMultiplex_ConnCloseWithActiveStreams`.
async fn close_ends_idle_talks(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let mut talks = Vec::new();
    for number in 0..3 {
        talks.push(Talk::open(&configuration, number).await);
    }

    ends("close", DRAIN, configuration.close()).await;
    for talk in talks {
        let error = talk.error().await;
        assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error}");
    }

    wait_until_no_talks(&node).await;
    assert_eq!(node.cancelled(), 3);
    cluster.finish().await;
}

async fn collect_errors(calls: Vec<RpcFuture<Line>>) -> Vec<NodeError> {
    join_all(calls).await.into_iter().map(Result::unwrap_err).collect()
}

/// I7: closing also ends calls whose handlers ignore cancellation. Neither end waits for those handlers
/// beyond its drain timeout.
///
/// Based on `TestMultiplex_ConnCloseWithActiveStreams`, whose handlers do respond to cancellation.
async fn close_ends_calls_whose_handlers_ignore_cancellation(transport: Transport) {
    let (mut cluster, node, configuration) = one_node(transport).await;
    node.set_gate(false);
    let call =
        |number| configuration.nodes()[0].rpc(&IGNORE_CANCEL, line(number, 0)).timeout(10 * LIMIT).send();
    let calls = (0..3).map(call).collect();
    eventually("handlers", || node.stubborn.load(SeqCst) == 3).await;

    ends("close", DRAIN, configuration.close()).await;
    for error in within("the calls", collect_errors(calls)).await {
        assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error}");
        assert!(error.is_ambiguous(), "{error}");
    }

    let handle = cluster.server(1).unwrap().clone();
    assert_eq!(handle.stats().handlers, 3, "the handlers should still be running");
    ends("shutdown", DRAIN, cluster.stop(1)).await;
    assert_eq!(handle.stats().handlers, 0);
    cluster.finish().await;
}

/// In-flight calls of every kind, to a node that is not replying.
struct Waiting {
    talks: Vec<Talk>,
    once: RpcFuture<Line>,
    again: RpcFuture<Line>,
    quorum: gorums_core::Replies<Line>,
}

impl Waiting {
    /// Starts the calls, and waits until all are sent and the quorum call's handler is blocking the two RPCs.
    async fn start(configuration: &Configuration, node: &Talks) -> Self {
        let mut talks = Vec::new();
        for number in 0..3 {
            talks.push(Talk::open(configuration, number).await);
        }
        talks[0].echo(1).await;

        node.set_gate(false);
        let quorum = configuration.quorum_call(&ASK, line(10, 1)).timeout(10 * LIMIT).send();
        let rpc = |method, value| {
            let call = configuration.nodes()[0].rpc(method, line(10, value));
            call.wait_for_ready(true).timeout(10 * LIMIT).send()
        };
        let once = rpc(&ASK, 2);
        let again = rpc(&ASK_IDEMPOTENT, 3);

        let sent = || configuration.nodes()[0].stats().queue.queued == 0;
        eventually("sent", || sent() && node.asked() == [1]).await;
        Self { talks, once, again, quorum }
    }

    /// Asserts that the non-idempotent calls fail with `ConnectionLost`, and that the idempotent call is
    /// resent and succeeds.
    async fn end(self, node: &Talks) {
        for talk in self.talks {
            talk.lost().await;
        }

        let error = within("the rpc", self.once).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
        assert!(error.is_ambiguous(), "{error}");

        let error = within("the quorum call", self.quorum.all()).await.unwrap_err();
        assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
        assert_eq!(error.replies(), 0);
        let [lost] = error.nodes() else { panic!("{error}") };
        assert!(matches!(lost.kind(), NodeErrorKind::ConnectionLost), "{error}");
        assert_eq!(lost.node(), 1, "{error}");

        node.set_gate(true);
        assert_eq!(within("the idempotent rpc", self.again).await.unwrap(), line(10, 3));
    }
}

/// G3, G5: when a connection breaks, its calls fail with `ConnectionLost` and their handlers are cancelled.
/// Idempotent calls are resent instead.
///
/// Based on `TestMultiplex_TransportCloseTerminatesAllStreams` and `TestTransport_ErrorCausesCancel`.
async fn connection_reset_ends_every_call(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let waiting = Waiting::start(&configuration, &node).await;

    cluster.faults(1).reset();
    waiting.end(&node).await;

    eventually("the handlers are cancelled", || node.cancelled() == 3 && node.open() == 0).await;
    assert_eq!(configuration.pending(), 0);
    assert_eq!(configuration.nodes()[0].stats().connections, 2);
    cluster.finish().await;
}

/// G3, G5: when a node restarts, calls to it fail with `ConnectionLost`, except for idempotent ones, which
/// are resent.
///
/// Based on `TestMultiplex_TransportCloseTerminatesAllStreams`.
async fn node_restart_ends_every_call(transport: Transport) {
    let (mut cluster, node, configuration) = one_node(transport).await;
    let waiting = Waiting::start(&configuration, &node).await;

    ends("restart", Duration::ZERO, cluster.restart(1)).await;
    waiting.end(&node).await;

    assert_eq!(node.open(), 0);
    assert_eq!(configuration.pending(), 0);
    cluster.finish().await;
}
