//! State left over from a broken connection or a cancelled call never affects later connections or calls.

use std::collections::HashMap;
use std::time::Duration;

use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{Backoff, Configuration, NodeErrorKind};

use crate::common::rng::TestRng;
use crate::common::talk::{ASK, ASK_IDEMPOTENT, Line, Talk, Talks, line, talking, wait_until_no_talks};
use crate::common::{OnNode, Transport, eventually, on_each_transport, within};

on_each_transport!(
    broken_connection_requeues_only_its_own_requests,
    requeued_requests_precede_new_ones,
    cancellation_during_disconnect_strands_no_other_call,
    cancelled_send_keeps_connection,
    old_connection_cleanup_does_not_affect_new_connection,
    old_server_cleanup_does_not_affect_new_server,
);

/// Starts one node, and connects to it with a short reconnect backoff.
async fn one_node(transport: Transport) -> (Cluster, Talks, Configuration) {
    let (mut cluster, nodes) = talking(transport, 1).await;
    let backoff = Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(4) };
    let configuration = cluster.configure(|builder| builder.backoff(backoff)).unwrap();
    let [node] = nodes.try_into().unwrap_or_else(|_| panic!("one node"));
    configuration.wait_connected().await.unwrap();
    (cluster, node, configuration)
}

fn connections(configuration: &Configuration) -> u64 {
    configuration.nodes()[0].stats().connections
}

/// Waits until the node is connected and has opened more than `old` connections in total.
async fn wait_for_reconnect(configuration: &Configuration, old: u64) {
    let node = &configuration.nodes()[0];
    eventually("a new connection", || node.is_connected() && connections(configuration) > old).await;
}

/// I3, G5: when a connection breaks, only the requests that were sent on that connection are resent. An
/// idempotent request is handled at most once per connection that it is sent on, and any other request at
/// most once overall.
///
/// Based on `TestChannelStaleReceiverDoesNotRequeueCurrentPending` and
/// `TestChannelConcurrentStreamReconnect`.
async fn broken_connection_requeues_only_its_own_requests(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let rng = TestRng::new();
    let target = &configuration.nodes()[0];

    let mut calls = HashMap::new();
    for batch in 0..10_u64 {
        let before = connections(&configuration);
        let sent: Vec<_> = (batch * 20..batch * 20 + 20)
            .map(|id| {
                let method = if id % 2 == 0 { &ASK } else { &ASK_IDEMPOTENT };
                (id, target.rpc(method, line(batch, id)).wait_for_ready(true).send())
            })
            .collect();

        let cut = async {
            for _ in 0..rng.number(1..4) {
                rng.pause(1_000).await;
                cluster.faults(1).reset();
            }
        };
        let replies = async {
            let mut replies = Vec::new();
            for (id, call) in sent {
                replies.push((id, within("a call", call).await));
            }
            replies
        };
        let (replies, ()) = tokio::join!(replies, cut);

        let connections_used = 1 + connections(&configuration) - before;
        for (id, reply) in replies {
            // The minimum and maximum number of times that the request may have been handled.
            let runs = match reply {
                Ok(reply) => {
                    assert_eq!(reply, line(batch, id));
                    if id % 2 == 0 { 1..=1 } else { 1..=connections_used }
                }
                Err(error) => {
                    assert!(id % 2 == 0, "{error}");
                    match error.kind() {
                        NodeErrorKind::ConnectionLost => 0..=u64::from(error.is_ambiguous()),
                        other => panic!("{other}"),
                    }
                }
            };
            calls.insert(id, runs);
        }
    }

    let mut handled = HashMap::<u64, u64>::new();
    let mut firsts = Vec::new();
    for id in node.asked() {
        let runs = handled.entry(id).or_default();
        *runs += 1;
        if *runs == 1 && !calls[&id].contains(&0) {
            firsts.push(id);
        }
    }

    for (id, runs) in &calls {
        let handled = handled.get(id).copied().unwrap_or_default();
        assert!(runs.contains(&handled), "call {id} was handled {handled} times, not {runs:?}");
    }
    assert!(firsts.is_sorted(), "out of order: {firsts:?}");

    let counts = target.stats().queue;
    assert_eq!(counts.queued, 0);
    assert_eq!(configuration.pending(), 0);
    assert_eq!(target.pending(), 0);
    assert_eq!(counts.offered, counts.sent + counts.dropped + counts.failed);
    cluster.finish().await;
}

/// I5: requests from a broken connection are resent in their original order, ahead of any newer requests.
///
/// Based on `TestChannelConcurrentStreamReconnect`.
async fn requeued_requests_precede_new_ones(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let target = &configuration.nodes()[0];
    cluster.faults(1).set(Direction::ToServer, Traffic::Drop);

    // The stream's window is 4 MiB, so the later requests have to wait in the queue.
    let large = |id| Line { padding: vec![0; 1 << 20], ..line(0, id) };
    let calls: Vec<_> =
        (0..10).map(|id| target.rpc(&ASK_IDEMPOTENT, large(id)).wait_for_ready(true).send()).collect();
    eventually("requests are sent and dropped", || target.stats().queue.sent >= 3).await;
    assert!(target.stats().queue.queued > 0, "some requests should still be queued");

    // Bytes have been dropped, so the connection breaks as soon as forwarding resumes. An explicit reset
    // could hit the next connection instead.
    cluster.faults(1).set(Direction::ToServer, Traffic::Forward);
    for (id, call) in (0..10).zip(calls) {
        assert_eq!(within("a call", call).await.unwrap(), line(0, id));
    }

    assert_eq!(node.asked(), (0..10).collect::<Vec<_>>());
    cluster.finish().await;
}

/// I1, I3: cancelling a call while its connection breaks does not leave other calls hanging, and the
/// cancellation has no effect on the new connection.
///
/// Based on `TestChannelLateCancelWatcherRequeuesPending`.
async fn cancellation_during_disconnect_strands_no_other_call(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let rng = TestRng::new();

    for round in 0..5 {
        let before = connections(&configuration);
        let cancelled = Talk::open(&configuration, 10 * round).await;
        let other = Talk::open(&configuration, 10 * round + 1).await;
        let again =
            configuration.nodes()[0].rpc(&ASK_IDEMPOTENT, line(round, round)).wait_for_ready(true).send();

        let cancel = async {
            rng.pause(200).await;
            drop(cancelled);
        };
        let cut = async {
            rng.pause(200).await;
            cluster.faults(1).reset();
        };
        tokio::join!(cancel, cut);

        // Both remaining calls must finish on their own, without a new call to trigger progress.
        other.lost().await;
        assert_eq!(within("the idempotent call", again).await.unwrap(), line(round, round));

        wait_for_reconnect(&configuration, before).await;
        let mut next = Talk::open(&configuration, 10 * round + 2).await;
        wait_for_old_talks_to_end(&node).await;
        next.echo(round).await;
        next.hang_up().await;
        assert_eq!(configuration.pending(), 0);
        assert_eq!(connections(&configuration), before + 1);
    }

    wait_until_no_talks(&node).await;
    cluster.finish().await;
}

async fn wait_for_old_talks_to_end(node: &Talks) {
    eventually("the end of the old talks", || node.open() == 1).await;
}

/// G2, G4: calls that are cancelled while the peer is not reading are removed from the queue. The connection
/// stays intact, and later calls reuse it.
///
/// Based on `TestChannelInboundCancelledSendKeepsStream` and `TestChannelCancelledSendKeepsStream`, with
/// which later versions of Go Gorums reverted the behaviour of `TestChannelLateCancelWatcherRequeuesPending`.
async fn cancelled_send_keeps_connection(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    let rng = TestRng::new();
    let target = &configuration.nodes()[0];
    cluster.faults(1).set(Direction::ToServer, Traffic::StopReading);

    // Exceed the stream's 4 MiB window, so that some requests stay queued and one is partially written.
    let large = |id| Line { padding: vec![0; 1 << 20], ..line(0, id) };
    let stalled: Vec<_> = (0..7).map(|id| target.rpc(&ASK, large(id)).send()).collect();
    eventually("the first request is sent", || target.stats().queue.sent > 0).await;
    rng.pause(500).await;
    let other = target.rpc(&ASK, line(0, 7)).send();

    drop(stalled);
    assert!(target.stats().queue.queued <= 1, "the cancelled requests should be withdrawn immediately");
    assert!(target.is_connected());
    assert_eq!(configuration.pending(), 1);

    cluster.faults(1).set(Direction::ToServer, Traffic::Forward);
    assert_eq!(within("the remaining call", other).await.unwrap(), line(0, 7));

    let counts = target.stats().queue;
    assert_eq!(connections(&configuration), 1);
    assert_eq!(counts.sent + counts.failed, 8);
    assert_eq!(counts.queued, 0);
    let asked = node.asked();
    assert!(asked.len() as u64 <= counts.sent, "a withdrawn request was handled: {asked:?}");
    assert!(asked.is_sorted(), "out of order: {asked:?}");
    cluster.finish().await;
}

/// I3: while both ends clean up after a broken connection, calls on the new connection continue. None of them
/// fails, and none of their handlers is cancelled.
///
/// Based on `TestAcceptPeerStaleCleanupDoesNotDetachReplacement`.
async fn old_connection_cleanup_does_not_affect_new_connection(transport: Transport) {
    let (cluster, node, configuration) = one_node(transport).await;
    replace(&node, &configuration, cluster.faults(1).clone()).await;
    assert_eq!(node.cancelled(), 15, "only talks on old connections should be cancelled");
    cluster.finish().await;
}

async fn replace(node: &Talks, configuration: &Configuration, faults: gorums_core::testing::Faults) {
    let rng = TestRng::new();
    for round in 0..5 {
        let before = connections(configuration);
        let mut old = Vec::new();
        for number in 0..3 {
            old.push(Talk::open(configuration, 10 * round + number).await);
        }

        rng.pause(200).await;
        faults.reset();
        wait_for_reconnect(configuration, before).await;

        let mut new = Talk::open(configuration, 10 * round + 5).await;
        for echo in 0..5 {
            new.echo(echo).await;
        }

        for talk in old {
            talk.lost().await;
        }
        wait_for_old_talks_to_end(node).await;
        new.echo(round).await;
        assert_eq!(node.cancelled(), 3 * (round + 1));
        new.hang_up().await;
        assert_eq!(connections(configuration), before + 1);
        assert_eq!(configuration.pending(), 0);
    }

    wait_until_no_talks(node).await;
}

/// I3, I7: cleaning up a stopped server does not affect its replacement, and aborting or closing twice is
/// harmless.
///
/// Based on `TestAcceptPeerStaleCleanupDoesNotDetachReplacement` and
/// `TestOnConfigChangeCallbackIdempotentCleanup`.
async fn old_server_cleanup_does_not_affect_new_server(transport: Transport) {
    let (mut cluster, node, configuration) = one_node(transport).await;
    for round in 0..5 {
        let before = connections(&configuration);
        let old = Talk::open(&configuration, 10 * round).await;
        let dead = cluster.server(1).unwrap().clone();

        cluster.restart(1).await;
        wait_for_reconnect(&configuration, before).await;
        let mut new = Talk::open(&configuration, 10 * round + 1).await;
        new.echo(round).await;

        old.lost().await;
        within("aborting the old server again", dead.abort()).await;
        new.echo(round + 1).await;
        new.hang_up().await;
    }

    wait_until_no_talks(&node).await;
    configuration.close().await;
    within("closing again", configuration.close()).await;
    cluster.finish().await;
}
