//! A reply that has arrived always reaches its caller, and a caller that does not read its replies does not
//! block other calls.

use std::error::Error;
use std::future::Future;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{Code, Configuration, MailboxOverflow, Replies, RpcFuture};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::common::talk::{ASK, BAD, COUNT, IGNORE_CANCEL, Line, Talks, is_late, line, talking};
use crate::common::{OnConfiguration, OnNode, Transport, eventually, on_each_transport, within};
use crate::common::{connect, rng::TestRng};

on_each_transport!(
    reply_takes_precedence_over_deadline,
    reply_takes_precedence_over_connection_loss,
    reply_takes_precedence_over_close,
    replies_race_with_deadlines,
    cancelled_callers_never_block_the_reader,
);

async fn one_node(transport: Transport) -> (Cluster, Talks, Configuration) {
    let (mut cluster, nodes) = talking(transport, 1).await;
    let configuration = connect(&mut cluster).await;
    let [node] = nodes.try_into().unwrap_or_else(|_| panic!("one node"));
    (cluster, node, configuration)
}

/// One call of each kind, sent but not yet polled. Their handlers are blocked until the test calls
/// `set_gate(true)`.
struct UnpolledCalls {
    rpc: RpcFuture<Line>,
    quorum: Replies<Line>,
    each: Replies<Line>,
    refused: RpcFuture<Line>,
}

impl UnpolledCalls {
    fn start(configuration: &Configuration, timeout: Duration) -> Self {
        let rpc =
            |value| configuration.nodes()[0].rpc(&IGNORE_CANCEL, line(0, value)).timeout(timeout).send();
        let quorum_call =
            |value| configuration.quorum_call(&IGNORE_CANCEL, line(0, value)).timeout(timeout).send();
        Self { rpc: rpc(1), quorum: quorum_call(2), each: quorum_call(3), refused: rpc(BAD) }
    }

    /// Polls each call, and asserts that it returns the node's reply.
    async fn assert_replies(mut self) {
        assert_eq!(within("the rpc", self.rpc).await.unwrap(), line(0, 1));
        assert_eq!(within("the quorum call", self.quorum.all()).await.unwrap(), line(0, 2));

        let reply = within("a reply", self.each.next()).await.unwrap();
        assert_eq!(reply.result.unwrap(), line(0, 3));
        assert!(within("the end of the replies", self.each.next()).await.is_none());

        let error = within("the rejected rpc", self.refused).await.unwrap_err();
        assert_eq!(error.status().map(gorums_core::Status::code), Some(Code::InvalidArgument), "{error}");
    }
}

/// Waits until all of the node's replies have been delivered.
async fn delivered(configuration: &Configuration) {
    eventually("delivery", || configuration.nodes()[0].pending() == 0).await;
}

/// I6: asserts that delivered replies are returned even if `event` happens before the caller polls them.
async fn assert_replies_survive(configuration: &Configuration, event: impl Future<Output = ()>) {
    let calls = UnpolledCalls::start(configuration, Duration::from_secs(60));
    delivered(configuration).await;
    event.await;
    calls.assert_replies().await;
    assert_eq!(configuration.pending(), 0);
}

/// I6: a reply or error that arrives after the deadline is still returned, provided that it arrives before
/// the caller polls.
///
/// Based on
/// `TestRouterDeliverPendingPrefersDeliveryWhenCanceledAndReplyChanReady` and `TestReplyErrorPrefersDeliveryWhenCanceledAndReplyChanReady`.
async fn reply_takes_precedence_over_deadline(transport: Transport) {
    // On a busy machine, some handlers may not start in time, and the node then rejects the remaining
    // requests. Retry with a longer timeout, on a fresh node so that late replies do not interfere.
    for timeout in (0..10).map(|doublings| Duration::from_millis(10 << doublings)) {
        let (cluster, node, configuration) = one_node(transport).await;
        node.set_gate(false);
        let calls = UnpolledCalls::start(&configuration, timeout);
        let deadline = Instant::now() + timeout;

        let started = || node.stubborn.load(SeqCst) == 4;
        eventually("the handlers", || started() || Instant::now() > deadline).await;
        let in_time = started();

        sleep_until(deadline + Duration::from_millis(1)).await;
        node.set_gate(true);
        if in_time {
            delivered(&configuration).await;
            calls.assert_replies().await;
            let late = configuration.nodes()[0].stats().late_replies;
            assert_eq!(configuration.pending(), 0);
            assert_eq!(late, 0);
            return cluster.finish().await;
        }

        drop(calls);
        cluster.finish().await;
    }
    panic!("the handlers did not start within 5 s");
}

/// I6: a reply that arrived before the connection broke is still returned.
///
/// Based on `TestRouterDeliverPendingPrefersDeliveryWhenCanceledAndReplyChanReady`.
async fn reply_takes_precedence_over_connection_loss(transport: Transport) {
    let (cluster, _, configuration) = one_node(transport).await;
    let cut = async {
        cluster.faults(1).reset();
        // The node may reconnect before this check sees the disconnect.
        let node = &configuration.nodes()[0];
        eventually("the disconnect", || !node.is_connected() || node.stats().connections > 1).await;
    };
    assert_replies_survive(&configuration, cut).await;
    cluster.finish().await;
}

/// I6: a reply that arrived before the configuration was closed is still returned.
///
/// Based on `TestRouterDeliverPendingPrefersDeliveryWhenCanceledAndReplyChanReady`.
async fn reply_takes_precedence_over_close(transport: Transport) {
    let (cluster, _, configuration) = one_node(transport).await;
    assert_replies_survive(&configuration, configuration.close()).await;
    cluster.finish().await;
}

/// I1, I6: when a reply races with the deadline, the call ends with exactly one of them. The reply wins if it
/// has already arrived.
///
/// Based on `TestRouterDeliverPendingPrefersDeliveryWhenCanceledAndReplyChanReady`.
async fn replies_race_with_deadlines(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let rng = TestRng::new();
    let target = &configuration.nodes()[0];

    for round in 0..10 {
        node.set_gate(false);
        let start = Instant::now();
        let timeout = Duration::from_micros(rng.number(1_000..4_000));
        let call = target.rpc(&ASK, line(round, round)).timeout(timeout).send();
        rng.pause(4_000).await;
        node.set_gate(true);
        rng.pause(500).await;

        let has_reply = target.pending() == 0;
        match within("a call", call).await {
            Ok(reply) => assert_eq!(reply, line(round, round)),
            Err(error) => {
                // A reply that has arrived can still be an error, if the node itself reported that the
                // deadline had passed.
                let by_node = error.status().is_some() || error.source().is_some();
                assert!(!has_reply || by_node, "a reply had arrived: {error}");
                assert!(is_late(&error), "{error} after {:?}", start.elapsed());
                assert!(start.elapsed() >= timeout, "{error} after {:?}", start.elapsed());
            }
        }
        assert_eq!(configuration.pending(), 0);
        assert_eq!(target.pending(), 0);
    }

    assert_eq!(target.stats().connections, 1);
    cluster.finish().await;
}

/// G2, I6: callers that never read their replies, and then cancel at a random time, do not block the
/// connection's reader. Other calls keep getting replies.
///
/// Based on `TestRouterDeliverPendingDoesNotBlockOnCanceledRequest` and
/// `TestReplyErrorDoesNotBlockOnCanceledRequest`.
async fn cancelled_callers_never_block_the_reader(transport: Transport) {
    let (cluster, _, configuration) = one_node(transport).await;
    let rng = TestRng::new();
    let target = &configuration.nodes()[0];

    let mut tasks = JoinSet::new();
    for task in 0..20 {
        let configuration = configuration.clone();
        let rng = rng.for_task(task);
        tasks.spawn(async move {
            for _ in 0..3 {
                let overflow =
                    if rng.number(0..2) == 0 { MailboxOverflow::Fail } else { MailboxOverflow::KeepNewest };
                let call = configuration.streaming_call(&COUNT, line(task, 0)).mailbox(1, overflow);
                let unread = call.no_timeout().send();
                rng.pause(1_000).await;
                drop(unread);
            }
        });
    }

    let mut answered = 0;
    while answered < 20 || !tasks.is_empty() {
        assert_eq!(within("a call", target.rpc(&ASK, line(0, answered))).await.unwrap(), line(0, answered));
        answered += 1;
        while let Some(ended) = tasks.try_join_next() {
            ended.unwrap();
        }
    }

    assert_eq!(configuration.pending(), 0);
    assert_eq!(target.pending(), 0);
    assert_eq!(target.stats().connections, 1);
    cluster.finish().await;
}
