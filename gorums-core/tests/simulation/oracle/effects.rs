//! Checks G5 and G10: the results that callers receive are consistent with what the nodes did.

use gorums::testing::catalog::CallKind;
use gorums::testing::sim;
use gorums::{MailboxOverflow, NodeError};

use super::{Case, INCOMPLETE_STREAM, NOT_EQUAL, UPLOAD_DENIES_EFFECT, is_refusal};
use crate::messages::Refusal;
use crate::plan::Feature;
use crate::plan::call::{Outcome, Shape};
use crate::record::{CallResult, NodeResult};
use crate::verdict::Verdict;

pub fn judge(case: &Case<'_>, verdict: &mut Verdict) {
    for node in case.plan.nodes() {
        runs_at_most_once(case, node, verdict);
        match case.observed.nodes.get(&node) {
            Some(NodeResult::Replied) if !case.runs_at(node).any(|run| run.has_effect) => {
                case.violates(
                    verdict,
                    "G5 a reply needs a handler",
                    format_args!("was not handled at node {node}"),
                );
            }
            Some(NodeResult::Failed(error)) => error_matches_effects(case, node, error, verdict),
            Some(NodeResult::Replied) | None => {}
        }
    }

    // Without retries, the error from an `each` function fully describes what happened on its node.
    for (_, error) in case.observed.step_errors.iter().filter(|_| case.call.options.retry.is_none()) {
        error_matches_effects(case, error.node().get(), error, verdict);
    }

    let effects = case.runs.iter().filter(|run| run.has_effect).count();
    if let Shape::Rpc { node, fails_over: true, .. } = case.call.shape {
        sim::count("a call failed over", case.runs.iter().any(|run| run.node != node).into());
        if effects > 1 && !case.call.may_repeat() {
            case.violates(verdict, "G5 no silent repeat", format_args!("took effect {effects} times"));
        }
    }

    let denial = match &case.observed.result {
        Some((_, CallResult::NodeFailed(error))) if !error.is_ambiguous() => format!("{error:#}"),
        Some((_, CallResult::QuorumFailed(error))) if !error.is_ambiguous() => format!("{error:#}"),
        Some((_, CallResult::StreamEnded)) => return streams_are_complete(case, verdict),
        _ => return,
    };
    if effects > 0 && errors_rule_out_effects(case) {
        case.violates(verdict, denial_rule(case), format_args!("took effect, but failed for good: {denial}"));
    }
}

/// Returns whether an unambiguous error implies that the call had no effect. The exception is `each` with
/// retries, because gorums cannot know what the function did before the step that failed.
fn errors_rule_out_effects(case: &Case<'_>) -> bool {
    case.call.kind != CallKind::Each || case.call.options.retry.is_none()
}

fn denial_rule(case: &Case<'_>) -> &'static str {
    if case.call.source().is_some() { UPLOAD_DENIES_EFFECT } else { "G5 a call with an effect is ambiguous" }
}

fn runs_at_most_once(case: &Case<'_>, node: u32, verdict: &mut Verdict) {
    let runs = case.runs_at(node).count();
    let effects = case.runs_at(node).filter(|run| run.has_effect).count();

    if runs > 0 && !case.call.may_reach(node) {
        case.violates(verdict, "G10 the right server", format_args!("was handled by node {node}"));
    }

    sim::count("a request was repeated", (runs > 1).into());
    if case.call.is_staged() && case.call.attempts() > 1 {
        let is_failover = case.call.kind == CallKind::Rpc;
        let state =
            if is_failover { "a failover made another round" } else { "a staged call made another round" };
        sim::count(state, (runs > 1).into());
    }

    // A retry may repeat a request that was rejected.
    if (effects > 1 || runs > case.call.attempts()) && !case.call.may_repeat() {
        case.violates(verdict, "G5 no silent repeat", format_args!("ran {runs} times at node {node}"));
    }
}

fn error_matches_effects(case: &Case<'_>, node: u32, error: &NodeError, verdict: &mut Verdict) {
    let runs = case.runs_at(node).count();
    let has_effect = case.runs_at(node).any(|run| run.has_effect);
    let is_retried = case.call.options.retry.is_some() || case.call.is_staged();

    if is_refusal(error)
        && (runs == 0 || !matches!(case.call.handler.outcome, Outcome::Refuses | Outcome::IsBusyOnce))
    {
        case.violates(
            verdict,
            "G5 a refusal needs a handler",
            format_args!("was refused by nobody at node {node}"),
        );
    }

    let is_typed = is_refusal(error) && case.plan.swarm.has(Feature::TypedErrors);
    sim::count("an error arrived typed", is_typed.into());
    let sent =
        Refusal { call: case.number as u64, is_busy: case.call.handler.outcome == Outcome::IsBusyOnce };
    if error.service_error() != is_typed.then_some(sent) {
        case.violates(verdict, NOT_EQUAL, format_args!("got another error than was sent: {error:?}"));
    }

    if error.is_ambiguous() {
        sim::count("a request that failed was handled", has_effect.into());
        let is_cut_off = case.call.source().is_some()
            && case.runs_at(node).any(|run| run.has_effect && run.completed.is_none());
        return sim::count("an upload was cut off", is_cut_off.into());
    }

    // An unambiguous error normally means that no handler ran, because a request that was resent must fail
    // with an ambiguous error, and a request that is reported as undelivered must not have reached a handler.
    // There are two exceptions: a handler that rejects the request itself, and an upload handler that starts
    // before one of the chunks is rejected.
    let runs_known_harmless = usize::from(is_refusal(error) || case.call.source().is_some());
    if errors_rule_out_effects(case) && (has_effect || runs > runs_known_harmless && !is_retried) {
        case.violates(
            verdict,
            denial_rule(case),
            format_args!("ran {runs} times, but failed for good: {error:#}"),
        );
    }
}

/// Checks that every node that did not fail delivered all of its updates, or at least the last one if the
/// caller keeps only the newest.
fn streams_are_complete(case: &Case<'_>, verdict: &mut Verdict) {
    let Shape::Stream { updates, .. } = case.call.shape else { return };
    let keeps_newest = matches!(case.call.options.mailbox, Some((_, MailboxOverflow::KeepNewest)));
    for node in case.plan.nodes().filter(|node| case.call.may_reach(*node)) {
        if matches!(case.observed.nodes.get(&node), Some(NodeResult::Failed(_))) {
            continue;
        }

        sim::reached("a stream ended cleanly");
        let read = case.observed.updates.get(&node).copied().unwrap_or(0);
        if read != updates || case.runs_at(node).count() != 1 {
            let how = format!(
                "ended cleanly after {read} updates of node {node}; keeps the newest: {keeps_newest}"
            );
            case.violates(verdict, INCOMPLETE_STREAM, how);
        }
    }
}
