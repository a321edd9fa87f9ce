//! Checks G3 and G8: calls end on time and for a valid reason, and their handlers are notified.

use std::collections::BTreeSet;
use std::time::Duration;

use gorums::testing::catalog::CallKind;
use gorums::testing::sim;
use gorums::{LeftBehind, NodeError, NodeErrorKind, QuorumError, QuorumErrorKind};

use super::{Case, STUCK};
use crate::nested::PROMPT_LIMIT;
use crate::plan::Feature;
use crate::plan::call::{Caller, Shape};
use crate::plan::rule::Rule;
use crate::record::{CallResult, Moment, NodeResult, Run};
use crate::verdict::Verdict;

/// The tolerance for comparing times, since timers have millisecond resolution.
pub const SLACK: Duration = Duration::from_millis(2);
/// A generous bound on cancellation latency. Without faults, a cancellation takes a few milliseconds, even
/// through a proxy.
const CANCELLATION: Duration = Duration::from_millis(500);

pub fn judge(case: &Case<'_>, all_runs: &[Run], verdict: &mut Verdict) {
    // If the call never ended, its client has already reported a violation.
    let Some(ended) = case.observed.ended else { return };
    sim::count("a call was dropped", case.observed.was_dropped.into());

    ends_in_time(case, ended, verdict);
    match &case.observed.result {
        Some((at, CallResult::Succeeded)) => {
            has_quorum(case, *at, verdict);
            returns_newest(case, verdict);
        }
        Some((_, CallResult::QuorumFailed(error))) => is_out_of_reach(case, error, verdict),
        Some((_, CallResult::NodeFailed(_) | CallResult::StreamEnded)) | None => {}
    }
    notices_broken_streams(case, all_runs, verdict);
    for run in &case.runs {
        deadline_propagates(case, run, verdict);
    }

    if case.plan.is_prompt() {
        cancellation_propagates(case, ended, verdict);
        case.plan.nodes().for_each(|node| waits_only_for_handlers(case, node, ended, all_runs, verdict));
    }
}

/// Checks that, whatever the limits are, a request never waits long while its node has no running handlers.
fn waits_only_for_handlers(
    case: &Case<'_>,
    node: u32,
    ended: Moment,
    all_runs: &[Run],
    verdict: &mut Verdict,
) {
    let is_expired =
        matches!(case.observed.nodes.get(&node), Some(NodeResult::Failed(error)) if is_late(error));
    let until = case.runs_at(node).next().map(|run| run.started).or(is_expired.then_some(ended));
    let is_sent_immediately = case.call.is_ordered() && case.call.caller == Caller::Waits;
    let Some(until) = until.filter(|_| is_sent_immediately) else { return };
    // Cap the wait at the deadline, because a slow reader notices the expiry late.
    let until = case.call.timeout().map_or(until.time, |timeout| until.time.min(case.started.time + timeout));

    let mut busy_until = case.started.time;
    for run in all_runs.iter().filter(|run| run.node == node) {
        if busy_until.saturating_add(PROMPT_LIMIT) >= until || run.started.time > busy_until + PROMPT_LIMIT {
            break;
        }
        busy_until = busy_until.max(run.ended.map_or(Duration::MAX, |ended| ended.time));
    }

    if busy_until.saturating_add(PROMPT_LIMIT) < until {
        case.violates(verdict, STUCK, format_args!("waited while node {node} was idle after {busy_until:?}"));
    }
}

fn is_late(error: &NodeError) -> bool {
    matches!(error.kind(), NodeErrorKind::DeadlineExceeded)
}

pub fn is_left_behind(error: &NodeError) -> bool {
    error.find_source::<LeftBehind>().is_some()
}

/// Returns whether individual attempts can have a shorter timeout than the call as a whole.
pub fn has_attempts(case: &Case<'_>) -> bool {
    matches!(case.call.shape, Shape::Rpc { fails_over: true, .. })
        || case.call.options.retry.is_some_and(|retries| retries.attempt_timeout.is_some())
}

/// Checks that the call ends by its deadline, and does not report a timeout before then.
fn ends_in_time(case: &Case<'_>, ended: Moment, verdict: &mut Verdict) {
    let took = ended.time.saturating_sub(case.started.time);
    let reads_slowly = matches!(case.call.shape, Shape::Stream { read_pause, .. } if !read_pause.is_zero());
    let stall = if let Caller::Stalls(_, until) = case.call.caller { until } else { Duration::ZERO };
    let timeout = case.call.timeout().unwrap_or(Duration::MAX);
    if took.saturating_sub(SLACK) > timeout.max(stall) && !reads_slowly {
        case.violates(
            verdict,
            "G3 a call ends at its deadline",
            format_args!("took {took:?} of {timeout:?}"),
        );
    }

    let is_call_late = matches!(
        &case.observed.result,
        Some((_, CallResult::QuorumFailed(error))) if error.kind() == QuorumErrorKind::DeadlineExceeded
    );
    if (is_call_late || case.errors().any(|error| is_late(error) && !is_left_behind(error)))
        && took + SLACK < timeout
        && !has_attempts(case)
    {
        case.violates(
            verdict,
            "G3 a call has its time",
            format_args!("was late after {took:?} of {timeout:?}"),
        );
    }
}

/// Checks that a successful call had enough replies to satisfy its rule.
fn has_quorum(case: &Case<'_>, decided: Moment, verdict: &mut Verdict) {
    let Some(rule) = case.call.rule() else { return };
    let has_replied = |node| case.runs_at(node).any(|run| run.completed.is_some_and(|at| at < decided));
    if !rule.is_met(case.plan.swarm.nodes, &has_replied) {
        let replied: Vec<_> = case.plan.nodes().filter(|node| has_replied(*node)).collect();
        case.violates(verdict, "G3 success needs a quorum", format_args!("succeeded with {replied:?}"));
    }
}

/// Checks that a counting terminal returns the newest reply that it counted. A reply's version is its node's
/// id, so the nodes up to that id must be enough for the rule.
fn returns_newest(case: &Case<'_>, verdict: &mut Verdict) {
    let knows_versions = matches!(
        case.call.shape,
        Shape::Quorum { .. } | Shape::QuorumUpload { .. } | Shape::Correctable { .. }
    );
    let Some(rule) = case.call.rule().filter(|rule| knows_versions && rule.only_counts()) else { return };

    let has_replied = |node: &u32| matches!(case.observed.nodes.get(node), Some(NodeResult::Replied));
    let Some(newest) = case.plan.nodes().filter(has_replied).max() else { return };
    if !rule.is_met(case.plan.swarm.nodes, &|node| node <= newest) {
        case.violates(verdict, "a call returns its newest reply", format_args!("returned node {newest}'s"));
    }
}

/// Checks that a call fails early only because nodes failed, and that its error accounts for every node.
fn is_out_of_reach(case: &Case<'_>, error: &QuorumError, verdict: &mut Verdict) {
    let mut violates =
        |how: &str| case.violates(verdict, "G3 failure needs a cause", format_args!("{how}: {error:#}"));

    let named: BTreeSet<_> = error.nodes().iter().map(NodeError::node).collect();
    let size = case.plan.swarm.nodes as usize;
    if named.len() != error.nodes().len() || error.size() != size || error.replies() + named.len() != size {
        violates("does not account for each node");
    }

    let rule = case.call.rule().unwrap_or(Rule::Threshold(error.needed()));
    if rule.only_counts() && error.replies() >= error.needed() {
        violates("had what it needed");
    }

    let has_failed = |node: u32| {
        error
            .nodes()
            .iter()
            .any(|failed| failed.node() == node && !matches!(failed.kind(), NodeErrorKind::Cancelled))
    };
    let gave_up = matches!(error.kind(), QuorumErrorKind::Incomplete | QuorumErrorKind::SendFailure);
    let has_own_cause = case.call.source().is_some_and(|source| source.breaks);
    if gave_up && !has_own_cause && rule.is_met(case.plan.swarm.nodes, &|node| !has_failed(node)) {
        violates("gave up too early");
    }

    let replied: BTreeSet<_> =
        case.runs.iter().filter(|run| run.completed.is_some()).map(|run| run.node).collect();
    if !case.call.is_one_way() && replied.len() < error.replies() {
        violates("counts replies that were not sent");
    }
}

/// Checks that a call does not wait until its deadline for a reply on a stream that the client has already
/// replaced.
fn notices_broken_streams(case: &Case<'_>, all_runs: &[Run], verdict: &mut Verdict) {
    // After a GOAWAY or during a shutdown, the old stream legitimately stays open alongside the new one.
    let swarm = &case.plan.swarm;
    let streams_overlap = swarm.has(Feature::GoAway) || swarm.has(Feature::Shutdown);
    let is_sent_again = case.call.may_repeat() || case.call.options.retry.is_some() || has_attempts(case);
    let Some(timeout) =
        case.call.timeout().filter(|_| !streams_overlap && !is_sent_again && !case.call.is_one_way())
    else {
        return;
    };
    // A caller that stops polling may see the deadline expire before it sees the broken stream.
    if case.call.caller != Caller::Waits || matches!(case.call.kind, CallKind::StreamingQuorumCall) {
        return;
    }

    for run in &case.runs {
        let Some(NodeResult::Failed(error)) = case.observed.nodes.get(&run.node) else { continue };

        // An upload also reports `DeadlineExceeded` for a node that it leaves behind. In that case, the wait
        // ended when the call completed, not at the deadline.
        let result_at =
            case.observed.result.as_ref().filter(|_| is_left_behind(error)).map(|(at, _)| at.time);
        let waited_until = result_at.unwrap_or(case.started.time + timeout);
        let is_newer = |other: &Run| {
            other.stream.0 == run.stream.0
                && other.stream.1 > run.stream.1
                && other.started.time < waited_until
        };
        if is_late(error) && all_runs.iter().any(is_newer) {
            case.violates(
                verdict,
                "G3 a broken stream ends its calls",
                format_args!("waited for node {}", run.node),
            );
        }
    }
}

/// Checks that the handler's deadline matches the call's, extended by no more than the request's transit
/// time.
fn deadline_propagates(case: &Case<'_>, run: &Run, verdict: &mut Verdict) {
    if case.call.is_one_way() || has_attempts(case) || case.call.kind == CallKind::Each {
        return;
    }

    let is_right = match (case.call.timeout(), run.deadline) {
        (None, None) => true,
        (Some(timeout), Some(deadline)) => {
            let earliest = case.started.time + timeout;
            let latest = run.started.time + timeout + 2 * SLACK;
            (earliest..=latest).contains(&(deadline + SLACK))
        }
        (Some(_), None) | (None, Some(_)) => false,
    };
    if !is_right {
        let how = format!(
            "started at {:?}, and node {} got the deadline {:?}",
            case.started.time, run.node, run.deadline
        );
        case.violates(verdict, "G8 deadlines travel", how);
    }
}

/// Checks that running handlers are notified when the caller drops the call.
fn cancellation_propagates(case: &Case<'_>, dropped: Moment, verdict: &mut Verdict) {
    // A call that has reached its quorum does not cancel the remaining handlers.
    let needs_all = match case.call.shape {
        Shape::Rpc { .. } | Shape::Upload { .. } | Shape::Stream { .. } => true,
        _ => case.call.rule() == Some(Rule::All),
    };
    if !case.observed.was_dropped || !needs_all || case.call.is_uncancellable {
        return;
    }

    let due = dropped.time + CANCELLATION;
    for run in &case.runs {
        sim::count("a handler learned of a cancellation", run.cancelled.is_some().into());
        if run.ended.is_none_or(|ended| ended.time > due) && run.cancelled.is_none_or(|at| at > due) {
            let how = format!(
                "was dropped at {:?}, and node {} learned it at {:?}",
                dropped.time, run.node, run.cancelled
            );
            case.violates(verdict, "G8 cancellation travels", how);
        }
    }
}
