//! Tests how error replies affect a node's rank. Node `n` replies after `n` milliseconds.

use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::{CallType, Code, Method, ReplySet, Stage};
use tokio::time::{sleep, timeout};

use crate::common::{OnNode, SECOND};
use crate::staged::cluster::{Action, MS, Nodes};

const RPC: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc).idempotent();

const CALLS: usize = 100;
const TIMEOUT: Duration = SECOND;
/// The number of consecutive errors after which a node is ranked below the others.
const STREAK: usize = 5;

/// A call that ranks its nodes.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Adaptive,
    After,
    Each,
    /// Starts at node 3, which is never the leader.
    Failover,
}

const KINDS: [Kind; 4] = [Kind::Adaptive, Kind::After, Kind::Each, Kind::Failover];

async fn start() -> Nodes {
    let nodes = Nodes::measured(3).await;
    nodes.set(3, Action::Fail(3 * MS));
    nodes
}

/// Makes a call, and returns the id of the node that replied, if any.
async fn call(nodes: &Nodes, kind: Kind) -> Option<u64> {
    let all = &nodes.configuration;
    let after = Stage::after(100 * MS);
    match kind {
        Kind::Adaptive => nodes.call().timeout(TIMEOUT).staged(Stage::adaptive()).first().await.ok(),
        Kind::After => nodes.call().timeout(TIMEOUT).staged(after).first().await.ok(),
        Kind::Each => {
            let each = all.each(|node| node.rpc(&RPC, String::new()));
            each.timeout(TIMEOUT).staged(after).first().await.ok()
        }
        Kind::Failover => all.nodes()[2].rpc(&RPC, String::new()).failover(all).await.ok(),
    }
}

/// Makes `CALLS` calls, and returns how many of them asked node 1.
async fn requests_to_nearest(nodes: &Nodes, kind: Kind) -> usize {
    nodes.clear_requests();
    for _ in 0..CALLS {
        call(nodes, kind).await;
    }
    nodes.peers[0].asked.lock().unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn node_that_fails_every_request_is_avoided() {
    for kind in KINDS {
        for code in [Code::Unavailable, Code::ResourceExhausted, Code::Internal, Code::Unknown] {
            let nodes = start().await;
            nodes.set(1, Action::FailWith(code));

            assert_eq!(requests_to_nearest(&nodes, kind).await, STREAK, "{kind:?}, {code:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn application_errors_count_if_another_node_replies() {
    for kind in [Kind::After, Kind::Each] {
        for code in [Code::FailedPrecondition, Code::PermissionDenied] {
            let nodes = start().await;
            nodes.set(1, Action::FailWith(code));

            assert_eq!(requests_to_nearest(&nodes, kind).await, STREAK, "{kind:?}, {code:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_lacks_some_keys_keeps_its_rank() {
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::NotFound));

    assert_eq!(requests_to_nearest(&nodes, Kind::After).await, CALLS);
}

#[tokio::test(start_paused = true)]
async fn node_that_rejects_unstaged_writes_keeps_its_rank() {
    for kind in KINDS {
        let nodes = start().await;
        nodes.set(1, Action::FailWith(Code::ResourceExhausted));
        for _ in 0..2 * STREAK {
            nodes.call().first().await.unwrap();
        }

        nodes.set(1, Action::Reply(MS));

        assert_eq!(call(&nodes, kind).await, Some(1), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn non_idempotent_failover_prefers_a_former_follower_to_a_hung_node() {
    const WRITE: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc);
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::Unavailable));
    requests_to_nearest(&nodes, Kind::Failover).await;

    nodes.set(1, Action::Reply(MS));
    nodes.set(2, Action::Hang);
    let all = &nodes.configuration;

    assert_eq!(all.nodes()[2].rpc(&WRITE, String::new()).failover(all).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn application_errors_from_all_nodes_do_not_change_the_order() {
    for kind in KINDS {
        let nodes = start().await;
        nodes.set(1, Action::FailWith(Code::NotFound));
        nodes.set(2, Action::FailWith(Code::NotFound));
        assert_eq!(requests_to_nearest(&nodes, kind).await, CALLS, "{kind:?}");

        nodes.set(1, Action::Reply(MS));
        nodes.set(2, Action::Reply(2 * MS));

        assert_eq!(call(&nodes, kind).await, Some(1), "{kind:?}");
    }
}

/// Node 3 never answers in time, so a streak would move the other nodes behind it.
#[tokio::test(start_paused = true)]
async fn errors_that_several_nodes_return_do_not_change_the_order() {
    for kind in [Kind::Adaptive, Kind::After, Kind::Each] {
        for code in [Code::ResourceExhausted, Code::Unavailable] {
            let nodes = start().await;
            nodes.set(1, Action::FailWith(code));
            nodes.set(2, Action::FailWith(code));
            nodes.set(3, Action::Reply(2 * TIMEOUT));
            for _ in 0..2 * STREAK {
                call(&nodes, kind).await;
            }

            nodes.set(1, Action::Reply(MS));
            nodes.set(3, Action::Reply(3 * MS));

            assert_eq!(requests_to_nearest(&nodes, kind).await, CALLS, "{kind:?}, {code:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn errors_count_if_another_node_lacks_the_key() {
    for kind in KINDS {
        let nodes = start().await;
        nodes.set(1, Action::FailWith(Code::Unavailable));
        nodes.set(2, Action::FailWith(Code::NotFound));
        for _ in 0..STREAK {
            call(&nodes, kind).await;
        }

        nodes.set(1, Action::Reply(MS));
        nodes.set(2, Action::Reply(2 * MS));

        assert_eq!(call(&nodes, kind).await, Some(2), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_count_if_they_leave_no_time_for_another_node() {
    for kind in [Kind::After, Kind::Each] {
        let nodes = Nodes::measured(2).await;
        nodes.cluster.faults(1).set_link(20 * MS, 1_000_000_000);
        nodes.set(1, Action::FailWith(Code::Unavailable));
        nodes.set(2, Action::Reply(TIMEOUT.saturating_sub(10 * MS)));
        for _ in 0..STREAK {
            assert_eq!(call(&nodes, kind).await, None, "{kind:?}");
        }

        assert_eq!(call(&nodes, kind).await, Some(2), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_count_if_the_caller_stops_waiting_for_another_node() {
    for kind in [Kind::After, Kind::Each, Kind::Failover] {
        let nodes = start().await;
        nodes.set(1, Action::FailWith(Code::Unavailable));
        nodes.set(2, Action::Hang);
        nodes.set(3, Action::Hang);
        if matches!(kind, Kind::Failover) {
            nodes.set(3, Action::FailWith(Code::Unavailable));
        }
        for _ in 0..STREAK {
            timeout(MS, call(&nodes, kind)).await.unwrap_err();
        }

        nodes.set(2, Action::Reply(2 * MS));

        assert_eq!(requests_to_nearest(&nodes, kind).await, 0, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn application_errors_do_not_count_without_a_reply() {
    for kind in [Kind::After, Kind::Each] {
        for other_node in [Action::Hang, Action::FailWith(Code::NotFound)] {
            let nodes = Nodes::measured(2).await;
            nodes.set(1, Action::FailWith(Code::InvalidArgument));
            nodes.set(2, other_node);
            for _ in 0..STREAK {
                call(&nodes, kind).await;
            }

            nodes.set(1, Action::Reply(MS));
            nodes.set(2, Action::Reply(2 * MS));

            assert_eq!(call(&nodes, kind).await, Some(1), "{kind:?}, {other_node:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn errors_count_if_the_calls_inside_each_time_out() {
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::Unavailable));
    nodes.set(2, Action::Hang);
    nodes.set(3, Action::Hang);
    for _ in 0..STREAK {
        let each = nodes.configuration.each(|node| node.rpc(&RPC, String::new()).timeout(MS));
        each.staged(Stage::after(100 * MS)).first().await.unwrap_err();
    }

    nodes.set(2, Action::Reply(2 * MS));

    assert_eq!(requests_to_nearest(&nodes, Kind::After).await, 0);
}

#[tokio::test(start_paused = true)]
async fn errors_count_if_the_quorum_function_decides_on_them() {
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::Unavailable));
    let has_failed = |replies: &mut ReplySet<u64>| (!replies.failures().is_empty()).then_some(());
    for _ in 0..STREAK {
        nodes.call().staged(Stage::after(100 * MS).size(1)).quorum(has_failed).await.unwrap();
    }

    assert_eq!(requests_to_nearest(&nodes, Kind::After).await, 0);
}

/// Three errors rule out a majority, so the call fails without waiting for nodes 4 and 5.
#[tokio::test(start_paused = true)]
async fn errors_count_if_another_node_returns_an_application_error() {
    let nodes = Nodes::measured(5).await;
    nodes.set(1, Action::FailWith(Code::Internal));
    nodes.set(2, Action::FailWith(Code::Internal));
    nodes.set(3, Action::Fail(3 * MS));
    for _ in 0..STREAK {
        nodes.call().staged(Stage::after(100 * MS)).majority().await.unwrap_err();
    }

    assert_eq!(requests_to_nearest(&nodes, Kind::After).await, 0);
}

/// The impatient callers hear only node 1, so the other callers must count the errors of the other nodes.
#[tokio::test(start_paused = true)]
async fn outage_of_all_nodes_does_not_change_the_order() {
    for kind in KINDS {
        for has_dead_node in [false, true] {
            let mut nodes = Nodes::measured(3).await;
            nodes.cluster.faults(2).set_link(20 * MS, 1_000_000_000);
            nodes.cluster.faults(3).set_link(20 * MS, 1_000_000_000);
            (1..=3).for_each(|id| nodes.set(id, Action::FailWith(Code::Unavailable)));
            if has_dead_node {
                nodes.cluster.kill(3).await;
            }
            for _ in 0..STREAK {
                call(&nodes, kind).await;
                let _ = timeout(10 * MS, call(&nodes, kind)).await;
                sleep(100 * MS).await;
            }

            nodes.set(1, Action::Reply(MS));
            nodes.set(2, Action::Reply(2 * MS));

            assert_eq!(call(&nodes, kind).await, Some(1), "{kind:?}, dead node: {has_dead_node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failover_avoids_a_node_that_has_failed_the_failovers_that_began_there() {
    let nodes = start().await;
    let all = &nodes.configuration;
    nodes.set(1, Action::FailWith(Code::Internal));
    for _ in 0..STREAK {
        all.nodes()[0].rpc(&RPC, String::new()).failover(all).await.unwrap_err();
    }

    assert_eq!(call(&nodes, Kind::Failover).await, Some(2));
}

/// A failover stops at `PERMISSION_DENIED`, so it depends on other calls to count that error.
#[tokio::test(start_paused = true)]
async fn failover_avoids_a_node_that_has_rejected_balanced_calls() {
    let nodes = Nodes::measured(3).await;
    nodes.set(1, Action::FailWith(Code::PermissionDenied));
    nodes.clear_requests();
    let reject_five_calls = async {
        while nodes.peers[0].asked.lock().unwrap().len() < STREAK {
            nodes.call().staged(Stage::balanced()).first().await.unwrap();
        }
    };
    timeout(60 * SECOND, reject_five_calls).await.unwrap();

    nodes.set(3, Action::FailWith(Code::Unavailable));

    assert_eq!(call(&nodes, Kind::Failover).await, Some(2));
}

/// The failovers overlap, and are all still waiting for node 2.
#[tokio::test(start_paused = true)]
async fn errors_count_before_their_failovers_end() {
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::Unavailable));
    nodes.set(2, Action::Reply(500 * MS));
    nodes.set(3, Action::FailWith(Code::Unavailable));
    nodes.clear_requests();

    let nodes = &nodes;
    let staggered = (0..2 * STREAK as u32).map(|index| async move {
        sleep(index * 10 * MS).await;
        call(nodes, Kind::Failover).await
    });
    join_all(staggered).await;

    assert_eq!(nodes.peers[0].asked.lock().unwrap().len(), STREAK);
}

#[tokio::test(start_paused = true)]
async fn follower_that_redirects_failovers_still_serves_staged_reads() {
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::FailedPrecondition));
    requests_to_nearest(&nodes, Kind::Failover).await;

    nodes.set(1, Action::Reply(MS));

    assert_eq!(call(&nodes, Kind::After).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn occasional_errors_do_not_change_the_order() {
    for kind in KINDS {
        let nodes = start().await;

        for _ in 0..3 {
            nodes.set(1, Action::FailWith(Code::Unavailable));
            for _ in 1..STREAK {
                call(&nodes, kind).await;
            }
            nodes.set(1, Action::Reply(MS));

            assert_eq!(call(&nodes, kind).await, Some(1), "{kind:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn burst_of_concurrent_errors_does_not_change_the_order() {
    for kind in KINDS {
        for code in [Code::Unavailable, Code::FailedPrecondition] {
            let nodes = start().await;
            nodes.cluster.faults(1).set_link(2 * MS, 1_000_000_000);
            nodes.set(1, Action::FailWith(code));
            join_all((0..2 * STREAK).map(|_| call(&nodes, kind))).await;

            nodes.set(1, Action::Reply(Duration::ZERO));

            assert_eq!(call(&nodes, kind).await, Some(1), "{kind:?}, {code:?}");
        }
    }
}

/// The errors count only when their calls end, which is after node 1 has replied to a later call.
#[tokio::test(start_paused = true)]
async fn errors_that_precede_a_reply_do_not_change_the_order() {
    let nodes = start().await;
    nodes.set(1, Action::FailWith(Code::FailedPrecondition));
    nodes.set(2, Action::Reply(50 * MS));
    let rejected = join_all((0..STREAK).map(|_| call(&nodes, Kind::After)));
    let accepted = async {
        sleep(10 * MS).await;
        nodes.set(1, Action::Reply(MS));
        call(&nodes, Kind::After).await
    };
    tokio::join!(rejected, accepted);

    assert_eq!(call(&nodes, Kind::After).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn node_that_fails_every_request_is_avoided_by_concurrent_callers() {
    const CALLERS: usize = 10;
    for kind in KINDS {
        let nodes = start().await;
        nodes.set(1, Action::FailWith(Code::Unavailable));
        for _ in 0..STREAK {
            join_all((0..CALLERS).map(|_| call(&nodes, kind))).await;
        }

        assert_eq!(requests_to_nearest(&nodes, kind).await, 0, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_errors_do_not_make_a_node_look_faster() {
    let nodes = Nodes::measured(3).await;
    nodes.set(3, Action::Reply(80 * MS));
    for _ in 0..CALLS {
        nodes.call().all().await.unwrap();
    }
    let slow = &nodes.configuration.nodes()[2];
    let before = slow.latency();

    nodes.set(3, Action::Fail(10 * MS));
    for _ in 0..CALLS {
        nodes.call().majority().await.unwrap();
    }
    sleep(SECOND).await;

    assert_eq!(slow.latency(), before);
}

/// G12.
#[tokio::test(start_paused = true)]
async fn node_regains_its_rank_after_a_pause_a_reply_or_a_reconnect() {
    for kind in KINDS {
        for event in ["pause", "reply", "reconnect"] {
            let nodes = start().await;
            nodes.set(1, Action::FailWith(Code::Unavailable));
            requests_to_nearest(&nodes, kind).await;
            nodes.set(1, Action::Reply(MS));
            assert_eq!(call(&nodes, kind).await, Some(2), "{kind:?}");

            match event {
                "pause" => sleep(30 * SECOND).await,
                "reply" => drop(nodes.call().send().into_map().await),
                _ => {
                    nodes.cluster.faults(1).reset();
                    sleep(SECOND).await;
                }
            }

            assert_eq!(requests_to_nearest(&nodes, kind).await, CALLS, "{kind:?}, {event}");
        }
    }
}
