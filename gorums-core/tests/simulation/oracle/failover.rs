//! Checks that a failed failover waited for its nodes, and that its error reports every node that failed.

use gorums::NodeErrorKind;
use gorums::testing::sim;

use super::Case;
use crate::plan::call::Shape;
use crate::record::CallResult;
use crate::verdict::Verdict;

pub fn judge(case: &Case<'_>, verdict: &mut Verdict) {
    let Shape::Rpc { fails_over: true, .. } = case.call.shape else { return };
    sim::count("a failover had wait_for_ready", case.call.options.waits_for_ready.into());
    let Some((_, CallResult::NodeFailed(error))) = &case.observed.result else { return };

    let errors = || error.earlier_errors().iter().chain([error]);
    // A node that replied just as the call ended has no error to report.
    let has_failed =
        |node| case.runs_at(node).any(|_| true) && case.runs_at(node).all(|run| run.completed.is_none());
    if let Some(node) =
        case.plan.nodes().find(|node| has_failed(*node) && errors().all(|error| error.node() != *node))
    {
        let how = format_args!("has no error of node {node}: {error:#}");
        case.violates(verdict, "a failover keeps the error of each node", how);
    }

    let has_not_waited =
        matches!(error.kind(), NodeErrorKind::Unavailable) && error.stream_status().is_none();
    if case.call.options.waits_for_ready && case.call.attempts() == 1 && has_not_waited {
        case.violates(verdict, "a failover waits for its last nodes", format_args!("failed with {error:#}"));
    }
}
