//! The guard of the hedging rule: a table of loads, each offered to both balanced stages and to a control that
//! rotates the nodes by hand and never hedges.
//!
//! A row's comment names the mechanism without which that row fails.

mod run;

use std::time::Duration;

use test_support::{MS, SECOND};

use self::Goal::{NoFailures, NoHarm, NoOverload, ShortTail, Unsuited};
use self::run::{Attempt, Clients, Figures, HANGS, Load, Policy};

/// What a stage has to achieve, compared with the control.
#[derive(Clone, Copy, Debug)]
enum Goal {
    /// Hedges cannot help here. They must neither make more calls fail nor add much work.
    NoHarm,
    /// Some requests last until the last hedge, so they run several times. No more calls may fail.
    NoOverload,
    /// The control fails calls, and the stage fails none.
    NoFailures,
    /// No call fails, and the 99th percentile is at most a quarter of the control's.
    ShortTail,
    /// The stage's documentation lists this load as a limitation.
    Unsuited,
}

/// Hedges may add half of the work that the control causes. Runs are short, so those that a client wastes
/// before it has any debt weigh heavily.
const MAX_WORK_RATIO: f64 = 1.5;
/// One call in this many may fail where the control's succeeded, because their queues differ by chance.
const CALLS_PER_CHANCE_FAILURE: usize = 1_000;

/// Defines a test for each row: `name: goal of balanced(), goal of balanced_after(), load`.
macro_rules! loads {
    ($($(#[$doc:meta])* $name:ident: $automatic:expr, $stated:expr, $load:expr;)+) => {$(
        $(#[$doc])*
        #[test]
        fn $name() {
            check(&$load, [(Policy::Balanced, $automatic), (Policy::BalancedAfter, $stated)]);
        }
    )+};
}

/// Five nodes with four workers each answer reads of 10 ms, at a small fraction of their capacity.
const LIGHT: Load = Load {
    nodes: 5,
    workers: 4,
    clients: Clients::Steady(4),
    needs_grid_row: false,
    duration: Duration::from_secs(20),
    calls_per_second: 100.0,
    timeout: Duration::from_secs(5),
    cost: |_| 10 * MS,
    takes: |attempt| attempt.cost,
};

/// Nine nodes answer reads of 50 ms. One in 200 runs away, and takes twice the timeout on any node.
const RUNAWAYS: Load = Load {
    nodes: 9,
    duration: Duration::from_secs(60),
    cost: |rng| if rng.u32(..200) == 0 { 10 * SECOND } else { 50 * MS },
    ..LIGHT
};

loads! {
    /// Needs the first hedge, and that a caller with replies of its own ignores the reports.
    stragglers: ShortTail, ShortTail, Load { workers: 16, takes: |attempt| straggle(attempt, 500 * MS), ..LIGHT };

    stragglers_of_new_clients: Unsuited, NoFailures, Load {
        workers: 16,
        clients: Clients::New,
        calls_per_second: 20.0,
        takes: |attempt| straggle(attempt, 6 * SECOND),
        ..LIGHT
    };

    hung_node: ShortTail, ShortTail, Load { takes: |attempt| hang_after_5_s(attempt, 1), ..LIGHT };

    /// Needs the initial delay.
    hung_node_and_new_clients: NoFailures, ShortTail, Load {
        clients: Clients::New,
        calls_per_second: 10.0,
        takes: |attempt| hang_after_5_s(attempt, 1),
        ..LIGHT
    };

    /// Needs the last hedge.
    two_hung_nodes: NoFailures, ShortTail, Load {
        clients: Clients::Steady(100),
        calls_per_second: 50.0,
        takes: |attempt| hang_after_5_s(attempt, 2),
        ..LIGHT
    };

    two_hung_nodes_and_a_long_timeout: NoFailures, ShortTail, Load {
        clients: Clients::Steady(100),
        calls_per_second: 50.0,
        timeout: 60 * SECOND,
        takes: |attempt| hang_after_5_s(attempt, 2),
        ..LIGHT
    };

    /// Needs the last hedge to ask the nodes that report no slow requests.
    one_fast_node_and_new_clients: NoFailures, ShortTail, Load {
        workers: 16,
        clients: Clients::New,
        duration: 60 * SECOND,
        calls_per_second: 2.0,
        takes: |attempt| if attempt.node == 1 { attempt.cost } else { 6 * SECOND },
        ..LIGHT
    };

    /// Needs the debt. The scans are three quarters of the work.
    rare_scans: NoHarm, NoHarm, Load {
        duration: 60 * SECOND,
        calls_per_second: 50.0,
        timeout: 60 * SECOND,
        cost: |rng| if rng.u32(..100) == 0 { 3 * SECOND } else { 10 * MS },
        ..LIGHT
    };

    /// Needs the last hedge to prefer responsive nodes.
    runaway_queries: NoOverload, NoHarm, RUNAWAYS;

    /// Needs a large debt to keep the last hedge from asking all nodes.
    scans_near_the_timeout_on_a_grid: NoOverload, NoHarm, Load {
        nodes: 12,
        needs_grid_row: true,
        calls_per_second: 50.0,
        cost: |rng| if rng.u32(..40) == 0 { 4_200 * MS } else { 50 * MS },
        ..RUNAWAYS
    };

    /// Needs the reports.
    slow_method_and_new_clients: NoHarm, NoHarm, Load {
        nodes: 3,
        clients: Clients::New,
        duration: 60 * SECOND,
        calls_per_second: 10.0,
        cost: |_| 800 * MS,
        ..LIGHT
    };

    /// Needs wasted hedges in the reports to postpone a hedge beyond half of the timeout.
    method_near_the_timeout_and_new_clients: NoHarm, NoHarm, Load {
        nodes: 3,
        workers: 8,
        clients: Clients::New,
        duration: 90 * SECOND,
        calls_per_second: 4.0,
        cost: |_| 3 * SECOND,
        ..LIGHT
    };

    /// Needs each hedged call to postpone the others.
    cold_caches: NoHarm, NoHarm, Load {
        workers: 8,
        calls_per_second: 150.0,
        takes: |attempt| attempt.cost * if (5..15).contains(&attempt.time.as_secs()) { 22 } else { 1 },
        ..LIGHT
    };

    /// Needs admission control to ignore the losers of hedges.
    stall_behind_all_nodes: NoHarm, NoHarm, Load {
        clients: Clients::Steady(1),
        duration: 15 * SECOND,
        calls_per_second: 250.0,
        cost: |_| 50 * MS,
        takes: |attempt| {
            let stall = if attempt.time < 3 * SECOND { Duration::ZERO } else { 7 * SECOND };
            attempt.cost + stall.saturating_sub(attempt.time)
        },
        ..LIGHT
    };

    /// The stated delay is a twenty-fifth of the new latency, and no client sees the others' hedges.
    slowdown_and_quiet_clients: NoHarm, Unsuited, Load {
        clients: Clients::Steady(300),
        duration: 120 * SECOND,
        calls_per_second: 12.0,
        takes: |attempt| attempt.cost * if attempt.time > 60 * SECOND { 100 } else { 1 },
        ..LIGHT
    };
}

/// Makes one attempt in 40 take `time`, whatever its node and its request.
fn straggle(attempt: &mut Attempt<'_>, time: Duration) -> Duration {
    if attempt.rng.u32(..40) == 0 { time } else { attempt.cost }
}

/// Makes the first `count` nodes hang, once the clients have had time to measure them.
fn hang_after_5_s(attempt: &Attempt<'_>, count: u32) -> Duration {
    if attempt.node <= count && attempt.time > 5 * SECOND { HANGS } else { attempt.cost }
}

fn check(load: &Load, goals: [(Policy, Goal); 2]) {
    let control = load.run(Policy::Rotation);
    println!("Rotation: {control:?}");

    for (policy, goal) in goals.into_iter().filter(|(_, goal)| !matches!(goal, Unsuited)) {
        let figures = load.run(policy);
        println!("{policy:?}: {figures:?}");

        let missed = missed_goal(goal, &figures, &control);
        assert_eq!(missed, None, "{policy:?}: {figures:?}, but the control has {control:?}");
    }
}

/// Returns the way in which `figures` fall short of the `goal`, if any.
fn missed_goal(goal: Goal, figures: &Figures, control: &Figures) -> Option<&'static str> {
    let adds_failures = figures.failures > control.failures + figures.calls / CALLS_PER_CHANCE_FAILURE;
    let adds_much_work = figures.work > control.work.mul_f64(MAX_WORK_RATIO);

    match goal {
        NoHarm | NoOverload if adds_failures => Some("more calls fail"),
        NoHarm if adds_much_work => Some("hedges add too much work"),
        NoFailures if control.failures == 0 => Some("the load needs no hedges"),
        NoFailures | ShortTail if figures.failures > 0 => Some("calls fail"),
        ShortTail if figures.p99 > control.p99 / 4 => Some("the tail is too long"),
        _ => None,
    }
}
