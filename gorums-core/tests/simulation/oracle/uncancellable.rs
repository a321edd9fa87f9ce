//! Checks G4 and G8 for uncancellable calls: only the call's own deadline can end its requests.
//!
//! Other modules cover the rest. `effects` checks that errors never rule out a request that was delivered,
//! `order` checks that requests stay in order, and `missed` checks that every unconfirmed request is counted.

use gorums::testing::sim;

use super::Case;
use super::errors::can_fill_queue;
use super::limits::Load;
use super::missed::deadline;
use super::termination::SLACK;
use crate::plan::ENVELOPE;
use crate::record::{CallResult, NodeResult};
use crate::verdict::Verdict;

pub fn judge(case: &Case<'_>, cases: &[Case<'_>], load: &Load<'_>, verdict: &mut Verdict) {
    let Some(ended) = case.observed.ended.filter(|_| case.call.is_uncancellable) else { return };

    let has_failed = matches!(case.observed.result, Some((_, CallResult::QuorumFailed(_))));
    for run in case.runs.iter().filter(|run| run.started > ended) {
        let is_resent = case.runs_at(run.node).any(|other| other.stream < run.stream);
        sim::count("an uncancellable request ran after its call had failed", has_failed.into());
        sim::count(
            "an uncancellable request ran after its call was dropped",
            case.observed.was_dropped.into(),
        );
        sim::count("an uncancellable request was resent after its call had ended", is_resent.into());
    }

    // A broken stream also cancels handlers and loses requests.
    if !case.plan.is_prompt() {
        return;
    }

    for run in &case.runs {
        if run.cancelled.is_some_and(|at| at + SLACK < deadline(case)) {
            let how = format_args!("was cancelled at node {} at {:?}", run.node, run.cancelled);
            case.violates(verdict, "G8 an uncancellable request is not cancelled", how);
        }
    }

    for node in case.plan.nodes().filter(|node| case.call.may_reach(*node)) {
        if case.runs_at(node).next().is_none() && !may_be_lost(case, node, cases, load) {
            let how = format_args!("never reached node {node}");
            case.violates(verdict, "G4 an uncancellable request is not withdrawn", how);
        }
    }
}

/// Returns whether the request could have hit a limit, or expired while waiting for its turn.
fn may_be_lost(case: &Case<'_>, node: u32, cases: &[Case<'_>], load: &Load<'_>) -> bool {
    let call = case.call;
    let limits = &case.plan.swarm.limits;

    // The `errors` module checks the cause of any failure that the caller observed.
    let was_refused =
        matches!(case.observed.nodes.get(&node), Some(NodeResult::Failed(error)) if !error.is_ambiguous());

    let is_too_long = call.size + call.options.metadata_size + ENVELOPE > limits.message()
        || call.options.metadata_size + ENVELOPE > limits.metadata;

    // If handlers were still busy shortly before the deadline, the node may have dropped the request.
    let can_have_expired = call.timeout().is_some_and(|timeout| {
        let mut runs = cases.iter().flat_map(|other| other.runs_at(node));
        let is_busy = |run: &crate::record::Run| {
            run.started.time < deadline(case) && run.ended.is_none_or(|ended| ended.time > case.started.time)
        };
        timeout < crate::SECOND || runs.any(is_busy)
    });

    let earlier = cases
        .iter()
        .filter(|other| other.started.time <= case.observed.ended.map_or(deadline(case), |at| at.time));

    was_refused && !is_cancelled(case, node)
        || is_too_long
        || can_have_expired
        || can_fill_queue(case, earlier, node, 1)
        || load.can_refuse(
            Some(call.client),
            node,
            &(case.started.time..=deadline(case).min(case.started.time + crate::client::STUCK_TIMEOUT)),
        )
}

fn is_cancelled(case: &Case<'_>, node: u32) -> bool {
    let Some(NodeResult::Failed(error)) = case.observed.nodes.get(&node) else { return false };
    matches!(error.kind(), gorums::NodeErrorKind::Cancelled)
}
