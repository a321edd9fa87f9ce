//! Tests how failures affect the choice of nodes. Node 1 is near, and the others are distant.

use std::time::Duration;

use futures_util::future::join_all;
use gorums_core::{CallType, Code, Method, Stage, Status};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{OnNode, SECOND};
use crate::staged::cluster::{Action, MS, Nodes};

const RPC: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc).idempotent();

const CALLS: usize = 100;
const DISTANCE: Duration = Duration::from_millis(70);
/// The number of consecutive failures after which a node goes last.
const STREAK: usize = 5;

/// A call that chooses its nodes.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Balanced,
    After,
    /// The function returns a `Status`, as a tonic client does.
    Each,
    /// Starts at node 3, which is never the leader.
    Failover,
}

const STAGED: [Kind; 3] = [Kind::Balanced, Kind::After, Kind::Each];
const KINDS: [Kind; 4] = [Kind::Balanced, Kind::After, Kind::Each, Kind::Failover];

async fn start_with(round_trips: &[Duration]) -> Nodes {
    let mut nodes = Nodes::unmeasured(round_trips.len() as u32).await;
    for (id, round_trip) in (1..).zip(round_trips) {
        nodes.cluster.faults(id).set_link(*round_trip, 1_000_000_000);
    }

    nodes.configuration = nodes.cluster.configure(|builder| builder.jitter_seed(1)).unwrap();
    for _ in 0..10 {
        nodes.call().all().await.unwrap();
    }
    nodes
}

async fn start(kind: Kind) -> Nodes {
    let nodes = start_with(&[2 * MS, DISTANCE, DISTANCE]).await;
    if matches!(kind, Kind::Failover) {
        nodes.set(3, Action::Fail(MS));
    }
    nodes
}

/// Makes a call, and returns the id of the node that replied, if any.
async fn call_within(nodes: &Nodes, kind: Kind, limit: Duration) -> Option<u64> {
    let all = &nodes.configuration;
    let after = Stage::balanced_after(200 * MS);
    match kind {
        Kind::Balanced => nodes.call().timeout(limit).staged(Stage::balanced()).first().await.ok(),
        Kind::After => nodes.call().timeout(limit).staged(after).first().await.ok(),
        Kind::Each => {
            let each = all.each(async |node| node.rpc(&RPC, String::new()).await.map_err(Status::from));
            each.timeout(limit).staged(after).first().await.ok()
        }
        Kind::Failover => {
            let first = all.nodes().last().unwrap();
            first.rpc(&RPC, String::new()).timeout(limit).failover(all).await.ok()
        }
    }
}

async fn call(nodes: &Nodes, kind: Kind) -> Option<u64> {
    call_within(nodes, kind, SECOND).await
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
async fn broken_near_node_delays_only_a_few_staged_calls() {
    for kind in STAGED {
        for action in [Action::Fail(30 * MS), Action::Hang] {
            let nodes = start(kind).await;
            call(&nodes, kind).await;
            nodes.set(1, action);

            let mut delayed = 0;
            for _ in 0..CALLS {
                let start = Instant::now();
                call(&nodes, kind).await.unwrap();
                delayed += usize::from(start.elapsed() > DISTANCE + 5 * MS);
            }

            assert!((1..=STREAK).contains(&delayed), "{kind:?}, {action:?}: {delayed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failovers_avoid_a_node_that_fails_every_request() {
    for code in [Code::Unavailable, Code::FailedPrecondition, Code::Internal, Code::PermissionDenied] {
        let nodes = start(Kind::Failover).await;
        nodes.set(1, Action::FailWith(code));

        assert_eq!(requests_to_nearest(&nodes, Kind::Failover).await, STREAK, "{code:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failovers_avoid_a_node_that_has_failed_staged_calls() {
    let nodes = start(Kind::Failover).await;
    nodes.set(1, Action::FailWith(Code::PermissionDenied));
    requests_to_nearest(&nodes, Kind::Balanced).await;

    assert_eq!(call(&nodes, Kind::Failover).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn node_that_lacks_some_keys_keeps_its_place() {
    for kind in KINDS {
        let nodes = start(kind).await;
        for id in 1..=2 {
            nodes.set(id, Action::FailWith(Code::NotFound));
        }
        requests_to_nearest(&nodes, kind).await;

        nodes.set(1, Action::Reply(MS));
        nodes.set(2, Action::Reply(MS));

        assert!(requests_to_nearest(&nodes, kind).await >= CALLS - 3, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_rejects_unstaged_writes_keeps_its_place() {
    for kind in KINDS {
        let nodes = start(kind).await;
        nodes.set(1, Action::FailWith(Code::ResourceExhausted));
        for _ in 0..2 * STREAK {
            nodes.call().first().await.unwrap();
        }

        nodes.set(1, Action::Reply(MS));

        assert!(requests_to_nearest(&nodes, kind).await >= CALLS - 3, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn occasional_errors_do_not_move_calls_to_a_distant_node() {
    for kind in KINDS {
        let nodes = start(kind).await;
        call(&nodes, kind).await;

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
async fn trials_bring_calls_back_after_errors_that_every_node_returns() {
    for kind in STAGED {
        let nodes = start(kind).await;
        call(&nodes, kind).await;
        (1..=3).for_each(|id| nodes.set(id, Action::FailWith(Code::InvalidArgument)));
        join_all((0..4 * STREAK).map(|_| call(&nodes, kind))).await;

        (1..=3).for_each(|id| nodes.set(id, Action::Reply(MS)));

        assert!(requests_to_nearest(&nodes, kind).await >= CALLS - 5, "{kind:?}");
    }
}

/// A call that asks the healthy node last runs out of time there.
#[tokio::test(start_paused = true)]
async fn calls_learn_to_ask_a_slow_healthy_node_before_the_failing_ones() {
    for kind in KINDS {
        for (distance, work) in [(DISTANCE, 5 * MS), (6 * MS, 70 * MS)] {
            let mut nodes = start_with(&[2 * MS, 4 * MS, distance, MS]).await;
            nodes.cluster.kill(4).await;
            sleep(SECOND).await;
            call(&nodes, kind).await;

            nodes.set(1, Action::Fail(15 * MS));
            nodes.set(2, Action::Fail(15 * MS));
            nodes.set(3, Action::Reply(work));
            let mut failed = 0;
            for _ in 0..CALLS {
                failed += usize::from(call_within(&nodes, kind, 100 * MS).await.is_none());
            }

            assert!(failed <= 2 * STREAK, "{kind:?}, {distance:?}: {failed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failovers_learn_to_ask_a_slow_healthy_node_before_the_hung_ones() {
    // The caller either lets the call time out, or drops it.
    for (limit, patience) in [(200 * MS, SECOND), (210 * MS, 200 * MS)] {
        let nodes = start_with(&[2 * MS, DISTANCE, 4 * MS]).await;
        nodes.set(1, Action::Hang);
        nodes.set(3, Action::Hang);

        let mut failed = 0;
        for _ in 0..CALLS {
            let result = timeout(patience, call_within(&nodes, Kind::Failover, limit)).await;
            failed += usize::from(result != Ok(Some(2)));
        }

        assert_eq!(failed, 1, "{limit:?}");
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
async fn node_regains_its_place_after_a_pause_or_a_reconnect() {
    for kind in KINDS {
        for reconnects in [false, true] {
            let nodes = start(kind).await;
            nodes.set(1, Action::FailWith(Code::Unavailable));
            requests_to_nearest(&nodes, kind).await;
            nodes.set(1, Action::Reply(MS));

            if reconnects {
                nodes.cluster.faults(1).reset();
                sleep(SECOND).await;
            } else {
                sleep(30 * SECOND).await;
            }

            assert!(
                requests_to_nearest(&nodes, kind).await >= CALLS - 3,
                "{kind:?}, reconnects: {reconnects}"
            );
        }
    }
}
