//! Checks the record of a run against the guarantees. Rules that are easier to check during the run are in
//! `client` and `service`.

mod effects;
mod errors;
mod failover;
mod limits;
mod missed;
mod order;
mod termination;
mod uncancellable;

use std::fmt::Display;

use gorums::testing::sim;
use gorums::{Code, Configuration, NodeError, NodeErrorKind};

use self::limits::Load;
pub use self::limits::is_exhausted;
pub use self::termination::SLACK;
use crate::plan::Plan;
use crate::plan::call::Call;
use crate::record::{CallRecord, Moment, NodeResult, Record, Run, Scenario};
use crate::service::REFUSALS;
use crate::verdict::Verdict;

pub const STUCK: &str = "G3 nothing is stuck";
pub const INCOMPLETE_STREAM: &str = "G5 a stream that ends cleanly is complete";
pub const NOT_COUNTED: &str = "G5 a missed request is counted";
pub const COUNTED_WRONGLY: &str = "G5 only a missed request is counted";
pub const UNEXPLAINED: &str = "G9 an error has a cause";
pub const LIMIT_IGNORED: &str = "G6 a limit limits";
pub const NOT_EQUAL: &str = "G11 values arrive equal";
pub const BLOCKED_CALL_BACK: &str = "G2 replies do not wait behind requests";
pub const UPLOAD_DENIES_EFFECT: &str = "G5 an upload with an effect is ambiguous";
/// The rules that can be listed as known faults.
pub const RULES: &[&str] = &[
    STUCK,
    INCOMPLETE_STREAM,
    NOT_COUNTED,
    COUNTED_WRONGLY,
    UNEXPLAINED,
    LIMIT_IGNORED,
    NOT_EQUAL,
    BLOCKED_CALL_BACK,
    UPLOAD_DENIES_EFFECT,
];

/// Everything that is known about a call that was started.
struct Case<'a> {
    plan: &'a Plan,
    number: usize,
    call: &'a Call,
    observed: &'a CallRecord,
    started: Moment,
    runs: Vec<&'a Run>,
}

pub fn judge(plan: &Plan, record: &mut Record) {
    let mut verdict = std::mem::take(&mut record.verdict);
    let case = |(number, observed): (usize, _)| {
        let observed: &CallRecord = observed;
        let runs = record.runs_of(number).collect();
        Some(Case { plan, number, call: &plan.calls[number], observed, started: observed.started?, runs })
    };
    let cases: Vec<_> = record.calls.iter().enumerate().filter_map(case).collect();

    let load = Load::new(plan, &cases, &record.probes);
    for probe in &record.probes {
        load.judge_probe(probe, &mut verdict);
    }
    for failure in &record.nested_failures {
        load.judge_nested(failure, &mut verdict);
    }

    for case in &cases {
        case.observed.nodes.values().for_each(count_result);
        termination::judge(case, &record.runs, &mut verdict);
        effects::judge(case, &mut verdict);
        failover::judge(case, &mut verdict);
        uncancellable::judge(case, &cases, &load, &mut verdict);
        errors::judge(case, &cases, &load, &mut verdict);
    }

    order::judge(plan, record, &load, &mut verdict);
    missed::judge(&cases, record, &mut verdict);
    record.verdict = verdict;
}

impl Case<'_> {
    fn violates(&self, verdict: &mut Verdict, rule: &'static str, how: impl Display) {
        verdict.add(rule, format_args!("call {} ({:?}) {how}", self.number, self.call.shape));
    }

    fn runs_at(&self, node: u32) -> impl Iterator<Item = &Run> + Clone {
        self.runs.iter().copied().filter(move |run| run.node == node)
    }

    /// Returns the node errors that the caller observed.
    fn errors(&self) -> impl Iterator<Item = &NodeError> {
        self.observed.nodes.values().filter_map(|result| match result {
            NodeResult::Failed(error) => Some(error),
            NodeResult::Replied => None,
        })
    }
}

/// Checks G6 whenever a call ends: the queue counters add up, and requests that no caller is waiting for stay
/// within the queue limit.
pub fn check_counters(scenario: &Scenario, nodes: &Configuration, client: usize) {
    let plan = &scenario.plan;
    let own_calls = || plan.calls.iter().enumerate().filter(|(_, call)| call.client == client);
    let is_waiting = |(number, call): (usize, &Call)| {
        let observed = &scenario.record().calls[number];
        // `each` functions keep waiting in their own tasks after the call ends.
        observed.started.is_some()
            && (observed.ended.is_none() || call.kind == gorums::testing::catalog::CallKind::Each)
    };
    let is_client_idle = !own_calls().rev().any(is_waiting);

    for node in nodes {
        let queue = node.stats().queue;
        if queue.offered != queue.sent + queue.dropped + queue.failed + queue.queued {
            scenario.violation("G6 the counters add up", format_args!("{node} has {queue:?}"));
        }

        if is_client_idle {
            // Each order key has its own queue, which always accepts one request, even if it exceeds the
            // limit.
            let keys =
                own_calls().map(|(_, call)| usize::from(call.options.order_key) + 1).max().unwrap_or(0);
            let sizes = own_calls().map(|(_, call)| call.size + call.options.metadata_size + crate::KIB);
            let largest = sizes.max().unwrap_or(0);
            if queue.queued_bytes as usize > keys * (plan.swarm.limits.queue + largest) {
                scenario.violation("G6 queues are bounded", format_args!("{node} has {queue:?}"));
            }
        }
    }
}

/// Returns whether `error` is a planned rejection by a handler.
pub fn is_refusal(error: &NodeError) -> bool {
    error.status().is_some_and(|status| REFUSALS.contains(&status.code()))
}

fn count_result(result: &NodeResult) {
    let NodeResult::Failed(error) = result else { return sim::reached("a node replied") };
    sim::reached(match error.kind() {
        NodeErrorKind::Status(_) if is_refusal(error) => "a handler said no",
        NodeErrorKind::Status(status) if status.code() == Code::OutOfRange => "a message was too long",
        NodeErrorKind::Status(_) if is_exhausted(error) => "a peer was over its limit",
        _ if is_exhausted(error) => "a stream was over its limit",
        NodeErrorKind::Unavailable => "a node was unavailable",
        NodeErrorKind::ConnectionLost => "a connection was lost",
        NodeErrorKind::DeadlineExceeded => "a deadline passed",
        NodeErrorKind::Cancelled => "a node was not waited for",
        NodeErrorKind::QueueFull => "a queue was full",
        NodeErrorKind::Overrun => "a mailbox overran",
        NodeErrorKind::Lagging => "a node lagged",
        NodeErrorKind::Overloaded => "a call was refused as overload",
        _ => "another failure",
    });
}
