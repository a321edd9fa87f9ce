//! Back-to-back quorum calls, with and without a local node.

use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{Configuration, QuorumCall, QuorumFuture};

use crate::common::talk::{ASK, Line, Talks, line, talking};
use crate::common::{OnConfiguration, Transport, end_within, eventually, on_each_transport, spawn, within};

on_each_transport!(
    majority_then_all_stays_in_order,
    first_then_all_stays_in_order,
    majority_then_all_stays_in_order_with_local_node,
    first_then_all_stays_in_order_with_local_node,
    slow_local_node_does_not_delay_next_call,
    slow_node_does_not_delay_next_call,
);

end_within!(LIMIT: slow_local_node_does_not_delay_next_call, slow_node_does_not_delay_next_call);

/// The per-call timeout used by the original tests.
const LIMIT: Duration = Duration::from_secs(2);

type Call = QuorumCall<Line, Line>;
type Terminal = fn(Call) -> QuorumFuture<Line, Line>;

/// Starts three nodes. If `local` is true, the third is a local node.
async fn three_nodes(transport: Transport, local: bool) -> (Cluster, Configuration, Vec<Talks>) {
    let (mut cluster, mut nodes) = talking(transport, if local { 2 } else { 3 }).await;
    if local {
        nodes.push(Talks::default());
    }

    let third = nodes[2].clone();
    let with_local = |builder: gorums_core::ConfigurationBuilder| {
        if local { builder.local_node(3, third) } else { builder }
    };
    let configuration = cluster.configure(|builder| with_local(builder).timeout(LIMIT)).unwrap();
    (cluster, configuration, nodes)
}

/// G1, G3: runs 500 pairs of calls, starting each call as soon as the previous one has its quorum. All calls
/// must succeed, and every node must handle all of them in order, including those that were decided without
/// it.
///
/// Based on `TestSystemLocalDispatchContention`, `SequentialMajorityThenAll` and `GOMAXPROCS1`, which do not
/// check the replies. See `soak/contention.rs` for a much longer run.
async fn alternate(transport: Transport, local: bool, terminal: Terminal) {
    let (cluster, configuration, nodes) = three_nodes(transport, local).await;

    for pair in 0..500 {
        for (number, terminal) in [(2 * pair, terminal), (2 * pair + 1, Call::all)] {
            let request = line(pair, number);
            let reply = within("a call", terminal(configuration.quorum_call(&ASK, request.clone()))).await;
            assert_eq!(reply.unwrap_or_else(|error| panic!("call {number}: {error}")), request);
        }
    }

    for (index, node) in nodes.iter().enumerate() {
        assert!(
            node.asked() == (0..1_000).collect::<Vec<_>>(),
            "node {}: requests are missing or out of order",
            index + 1
        );
    }
    assert_eq!(configuration.pending(), 0);
    assert!(configuration.iter().all(|node| node.pending() == 0));
    assert!(configuration.iter().all(|node| node.stats().queue.queued == 0));
    cluster.finish().await;
}

async fn majority_then_all_stays_in_order(transport: Transport) {
    alternate(transport, false, Call::majority).await;
}

async fn first_then_all_stays_in_order(transport: Transport) {
    alternate(transport, false, Call::first).await;
}

async fn majority_then_all_stays_in_order_with_local_node(transport: Transport) {
    alternate(transport, true, Call::majority).await;
}

async fn first_then_all_stays_in_order_with_local_node(transport: Transport) {
    alternate(transport, true, Call::first).await;
}

/// G1, G2: while one node is still busy with a call, the others reply to the next one. The slow node also
/// replies once it resumes.
///
/// Based on `TestSystemLocalDispatchContentionSlowReplica`, which unblocks the slow node after a delay
/// without checking which nodes have replied.
async fn delayed(transport: Transport, local: bool) {
    let (cluster, configuration, nodes) = three_nodes(transport, local).await;
    configuration.quorum_call(&ASK, line(0, 0)).all().await.unwrap();

    nodes[2].set_gate(false);
    assert_eq!(configuration.quorum_call(&ASK, line(1, 1)).first().await.unwrap(), line(1, 1));
    eventually("the slow node is busy", || nodes[2].asked() == [0, 1]).await;

    let mut replies = configuration.quorum_call(&ASK, line(2, 2)).send();
    let mut answered = Vec::new();
    for _ in 0..2 {
        let reply = within("a fast node's reply", replies.next()).await.unwrap();
        assert_eq!(reply.result.unwrap(), line(2, 2));
        answered.push(reply.node.get());
    }
    answered.sort_unstable();
    assert_eq!(answered, [1, 2]);

    let all = spawn(configuration.quorum_call(&ASK, line(3, 3)).all());
    eventually("the fast nodes get the call", || nodes[..2].iter().all(|node| node.asked() == [0, 1, 2, 3]))
        .await;
    assert!(!all.is_finished(), "the slow node cannot have replied yet");
    assert_eq!(nodes[2].asked(), [0, 1], "the slow handler should still hold the turn");
    assert_eq!(configuration.nodes()[2].pending(), 2);

    nodes[2].set_gate(true);
    let last = within("the slow node's reply", replies.next()).await.unwrap();
    assert_eq!(last.node.get(), 3);
    assert_eq!(last.result.unwrap(), line(2, 2));
    assert!(within("the end of the replies", replies.next()).await.is_none());
    assert_eq!(within("the call to all", all).await.unwrap().unwrap(), line(3, 3));

    assert_eq!(nodes[2].asked(), [0, 1, 2, 3]);
    assert_eq!(configuration.pending(), 0);
    cluster.finish().await;
}

async fn slow_local_node_does_not_delay_next_call(transport: Transport) {
    delayed(transport, true).await;
}

async fn slow_node_does_not_delay_next_call(transport: Transport) {
    delayed(transport, false).await;
}
