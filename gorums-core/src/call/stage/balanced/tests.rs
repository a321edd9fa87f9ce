use self::Awaited::{Replying, Silent};
use self::Budget::{Available, Empty};
use self::Spare::{Busy, Idle, Unmeasured};
use super::*;
use crate::balance::Balancers;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// The last hedge fires after half of this timeout, when 2 s have passed and 2 s remain.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Whether the node that the call is waiting for has replied to other calls in the meantime.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    Silent,
    Replying,
}

/// A node that the call has not asked, with the latency of its last reply in milliseconds.
#[derive(Clone, Copy, Debug)]
enum Spare {
    Unmeasured,
    Idle(u32),
    /// Another call's request is pending.
    Busy(u32),
}

#[derive(Clone, Copy, Debug)]
enum Budget {
    Available,
    Empty,
}

struct LastHedge {
    /// The indices of the nodes that the hedge asks.
    asked: Vec<usize>,
    /// How long the call waits before reconsidering the other nodes.
    recheck_after: Option<Duration>,
    is_budget_left: bool,
}

fn candidate(index: usize) -> Candidate {
    Candidate { id: NodeId::new(index as u32 + 1).unwrap(), round_trip: Duration::ZERO, opened_streams: 0 }
}

fn record_reply(balancer: &mut Balancer, node: Candidate, latency: Duration, now: Instant) {
    balancer.begin_request(node.id, now - latency);
    balancer.end_request(node, now - latency, Outcome::Replied, now);
}

/// Runs the last hedge of a call that has asked node 0. The `spares` are nodes 1 and up.
fn last_hedge(awaited: Awaited, spares: &[Spare], budget: Budget) -> LastHedge {
    let shared = Balancers::default().of_method("read", Some(1));
    // Start the call in the future, so that replies can be recorded before its start time.
    let start = Instant::now() + 2 * TIMEOUT;
    let now = start + TIMEOUT / 2;

    let node_count = spares.len() + 1;
    let mut call = BalancedCall {
        balancer: shared.clone(),
        requests: (0..node_count).map(|index| Request { node: candidate(index), sent_at: None }).collect(),
        round_started_at: start,
        deadline: Some(start + TIMEOUT),
    };
    let mut selection = Selection::new((0..node_count).collect(), node_count, 1, 0);
    call.begin_requests(selection.take_nodes_to_ask((0, 0)), start);

    let mut balancer = shared.lock();
    for (index, spare) in (1..).zip(spares) {
        if let Idle(latency) | Busy(latency) = *spare {
            record_reply(&mut balancer, candidate(index), latency * MS, start);
        }
        if let Busy(_) = spare {
            balancer.begin_request(candidate(index).id, start);
        }
    }
    if let Replying = awaited {
        record_reply(&mut balancer, candidate(0), SECOND, start + SECOND);
    }
    if let Empty = budget {
        assert!(balancer.try_take_hedge(start), "a new balancer has one hedge");
    }

    let recheck_at = call.select_last_hedge(&mut selection, &mut balancer, now);
    LastHedge {
        asked: selection.take_nodes_to_ask((0, 0)).to_vec(),
        recheck_after: recheck_at.map(|at| at - now),
        is_budget_left: balancer.try_take_hedge(now),
    }
}

#[test]
fn last_hedge_asks_a_node_only_if_it_may_help() {
    // Each case lists the inputs, whether the spare node is asked, and whether any hedge budget remains
    // afterwards.
    for (awaited, spare, budget, is_asked, is_budget_left) in [
        // A node that may reply in time is asked without using the hedge budget.
        (Silent, Unmeasured, Empty, true, false),
        (Silent, Idle(2_000), Empty, true, false),
        (Silent, Busy(2_000), Empty, true, false),
        (Silent, Idle(2_000), Available, true, true),
        // If the awaited node is still replying, the spare must need at most half of the remaining time.
        (Replying, Idle(1_000), Empty, true, false),
        (Replying, Idle(1_500), Empty, false, false),
        (Replying, Idle(1_500), Available, true, false),
        (Replying, Busy(1_500), Available, false, true),
        // The call has not yet run for longer than the spare node's last latency, so it may still finish
        // without a hedge.
        (Replying, Idle(2_000), Available, false, true),
        (Silent, Idle(3_999), Available, false, true),
        // A node whose last reply took at least the whole timeout is asked only if it is idle and the budget
        // has a hedge left.
        (Silent, Idle(4_000), Available, true, false),
        (Silent, Idle(4_000), Empty, false, false),
        (Silent, Busy(4_000), Available, false, true),
    ] {
        let hedge = last_hedge(awaited, &[spare], budget);

        let case = format!("{awaited:?}, {spare:?}, {budget:?}");
        assert_eq!(hedge.asked, Vec::from_iter(is_asked.then_some(1)), "{case}");
        assert_eq!(hedge.recheck_after, (!is_asked).then_some(SECOND), "{case}");
        assert_eq!(hedge.is_budget_left, is_budget_left, "{case}");
    }
}

#[test]
fn last_hedge_skips_slow_node_and_reconsiders_it_later() {
    let hedge = last_hedge(Silent, &[Idle(3_000), Idle(100)], Available);

    assert_eq!(hedge.asked, [2]);
    assert_eq!(hedge.recheck_after, Some(SECOND));
}

#[test]
fn asking_all_idle_slow_nodes_takes_only_one_hedge_from_the_budget() {
    let mut hedge = last_hedge(Silent, &[Idle(5_000), Idle(6_000)], Available);

    hedge.asked.sort_unstable();
    assert_eq!(hedge.asked, [1, 2]);
    assert_eq!(hedge.recheck_after, None);
}
