use super::LastHedge::{AskAll, AskFast, ReplaceLate};
use super::*;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// The report of a node whose requests take 900 ms.
const SLOW: Slowness = Slowness { latency: Duration::from_millis(900), has_waste: false };
/// The report of a node that has recently wasted a request of 2 s.
const WASTEFUL: Slowness = Slowness { latency: Duration::from_secs(2), has_waste: true };
const FAST: Slowness = Slowness { latency: Duration::ZERO, has_waste: false };

/// A row has a description, a change to the base situation, the ages of the expected hedges in milliseconds,
/// and the kind of the last one.
type Row = (&'static str, fn(&mut Situation<'static>), &'static [u128], Option<LastHedge>);

/// Follows the decisions for a call that gets no reply, until its timeout or for 100 s. Returns the ages of
/// its hedges, and the kind of the last one.
fn hedges(mut call: Situation<'_>) -> (Vec<u128>, Option<LastHedge>) {
    let end = call.timeout.unwrap_or(100 * SECOND);
    let mut ages = Vec::new();

    // Decide at every millisecond, so that the ages do not depend on when the checks happen to fall.
    while call.age < end {
        match decide(&call) {
            Decision::Wait(_) => {}
            Decision::ReplaceLate(_) => {
                ages.push(call.age.as_millis());
                call.previous_hedge = Some(call.age);
                call.history.hedged_calls += u32::from(!call.has_hedged);
                call.has_hedged = true;
            }
            Decision::Last(hedge) => {
                ages.push(call.age.as_millis());
                return (ages, Some(hedge));
            }
        }
        call.age += MS;
    }
    (ages, None)
}

fn check(base: Situation<'static>, rows: &[Row]) {
    for (description, change, expected_ages, expected_last) in rows {
        let mut call = base;
        change(&mut call);

        let (ages, last) = hedges(call);

        assert_eq!(ages, *expected_ages, "{description}");
        assert_eq!(last, *expected_last, "{description}");
    }
}

/// A call with a timeout of 4 s, to a method that takes 10 ms.
fn measured() -> Situation<'static> {
    let history = History { latency: Some(10 * MS), ..History::default() };
    Situation { timeout: Some(4 * SECOND), history, ..Situation::default() }
}

#[test]
fn automatic_rule_follows_the_callers_history() {
    let rows: &[Row] = &[
        ("a fast method", |_| {}, &[30, 3_000], Some(AskAll)),
        ("an unknown latency", |call| call.history.latency = None, &[500, 3_000], Some(AskAll)),
        ("ten hedged calls", |call| call.history.hedged_calls = 10, &[130, 3_000], Some(AskAll)),
        ("a stall", |call| call.history.hedged_calls = 1_000, &[2_000, 3_000], Some(AskAll)),
        ("some debt", |call| call.history.debt = SECOND, &[1_030, 3_000], Some(AskAll)),
        ("old debt", |call| call.history.debt = 9 * SECOND, &[3_000], Some(AskAll)),
        (
            "recent debt above the timeout",
            |call| call.history = History { debt: 9 * SECOND, has_debt_grown_recently: true, ..call.history },
            &[3_000],
            Some(ReplaceLate),
        ),
        ("responsive nodes", |call| call.has_responsive_nodes = true, &[30, 3_000], Some(ReplaceLate)),
        (
            "a quarter of the timeout",
            |call| call.history.latency = Some(SECOND),
            &[2_000, 3_000],
            Some(AskAll),
        ),
        (
            "most of the timeout",
            |call| call.history.latency = Some(3 * SECOND),
            &[2_000, 3_500],
            Some(ReplaceLate),
        ),
        (
            "more than the timeout",
            |call| call.history.latency = Some(9 * SECOND),
            &[2_000, 3_000],
            Some(ReplaceLate),
        ),
        (
            "a long timeout",
            |call| call.timeout = Some(60 * SECOND),
            &[30, 15_000, 30_000, 45_000],
            Some(AskAll),
        ),
        ("no timeout", |call| call.timeout = None, &[30, 5_000, 10_000, 20_000, 40_000, 80_000], None),
    ];

    check(measured(), rows);
}

#[test]
fn automatic_rule_follows_the_reports_unless_the_caller_knows_better() {
    let rows: &[Row] = &[
        ("one slow node", |call| call.reports = &[FAST, FAST, WASTEFUL], &[30, 3_000], Some(AskAll)),
        ("slow nodes", |call| call.reports = &[FAST, SLOW, SLOW], &[2_000, 3_000], Some(AskAll)),
        ("wasted hedges", |_| {}, &[3_000], Some(AskFast)),
        ("other replies", |call| call.history.has_reply_in_this_round = true, &[30, 3_000], Some(AskAll)),
        (
            "much faster replies",
            |call| call.history.fresh_handling_time = Some(10 * MS),
            &[30, 3_000],
            Some(AskAll),
        ),
        ("similar replies", |call| call.history.fresh_handling_time = Some(SECOND), &[3_000], Some(AskFast)),
    ];

    check(Situation { reports: &[FAST, WASTEFUL, WASTEFUL], ..measured() }, rows);
}

#[test]
fn stated_delay_depends_only_on_the_hedged_calls() {
    const DOUBLING: &[u128] = &[400, 800, 1_600, 3_200];
    let rows: &[Row] = &[
        ("no other call", |_| {}, DOUBLING, None),
        ("two hedged calls", |call| call.history.hedged_calls = 2, &[1_200, 2_400], None),
        ("a slow method", |call| call.history.latency = Some(SECOND), DOUBLING, None),
        ("debt", |call| call.history.debt = 9 * SECOND, DOUBLING, None),
        ("reports", |call| call.reports = &[WASTEFUL; 3], DOUBLING, None),
        ("a delay beyond the timeout", |call| call.stated_delay = Some(Duration::MAX), &[], None),
    ];

    check(Situation { stated_delay: Some(400 * MS), ..measured() }, rows);
}

#[test]
fn postponed_call_checks_again_before_its_age_has_doubled() {
    for (hedged_calls, next_check) in [(10, 900), (11, 960), (1_000, 1_600)] {
        let history = History { hedged_calls, ..History::default() };
        let call = Situation { stated_delay: Some(80 * MS), age: 800 * MS, history, ..Situation::default() };

        assert_eq!(decide(&call), Decision::Wait(next_check * MS), "{hedged_calls} hedged calls");
    }
}
