//! A node that lacks a successful write has been counted as missing it, so that its users know to repair it.

use std::collections::BTreeMap;

use gorums::testing::catalog::CallKind;

use super::{Case, UPLOAD_NOT_COUNTED, WRITE_NOT_COUNTED};
use crate::plan::call::{Outcome, Shape};
use crate::record::CallResult;
use crate::verdict::Verdict;

pub fn judge(cases: &[Case<'_>], missed: &BTreeMap<(usize, u32), u64>, verdict: &mut Verdict) {
    for (&(client, node), &missed) in missed {
        let own = cases.iter().filter(|case| case.call.client == client && case.call.may_reach(node));
        let lacking = own.clone().filter(|case| is_successful_write(case) && lacks(case, node));
        let (uploads, others): (Vec<_>, Vec<_>) = lacking.partition(|case| case.call.source().is_some());
        let numbers = |cases: &[&Case<'_>]| cases.iter().map(|case| case.number).collect::<Vec<_>>();
        let how = || {
            let (uploads, others) = (numbers(&uploads), numbers(&others));
            format!(
                "client{client} counts {missed} for node {node}, which lacks uploads {uploads:?} and calls {others:?}"
            )
        };
        if others.len() as u64 > missed {
            verdict.add(WRITE_NOT_COUNTED, how());
        } else if (others.len() + uploads.len()) as u64 > missed {
            verdict.add(UPLOAD_NOT_COUNTED, how());
        } else if missed > own.count() as u64 + u64::from(!cases[0].plan.is_calm) {
            // One probe may be missed, too.
            verdict.add("G6 a call is missed at most once", how());
        }
    }
}

fn is_successful_write(case: &Case<'_>) -> bool {
    let writes = matches!(case.call.kind, CallKind::QuorumCall | CallKind::QuorumUpload | CallKind::Each);
    // A one-way message can be lost with its connection.
    let writes = writes || case.call.is_one_way() && case.plan.is_calm;
    // A correctable call is cancelled when it is dropped.
    let stays = !matches!(case.call.shape, Shape::Correctable { .. });
    writes
        && stays
        && !case.call.is_staged()
        && matches!(case.called.result, Some((_, CallResult::Succeeded)))
}

fn lacks(case: &Case<'_>, node: u32) -> bool {
    // A rule for each set succeeds even if nothing was written anywhere.
    let was_written =
        case.call.handler.outcome == Outcome::Succeeds && case.runs.iter().any(|run| run.completed.is_some());
    // A one-way message is delivered once its handler starts. If that handler gives up, it has no way to say so.
    was_written && !case.runs_at(node).any(|run| run.completed.is_some() || case.call.is_one_way())
}
