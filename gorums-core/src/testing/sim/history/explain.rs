//! Selects the operations to list in the report of a wrong result.

use std::collections::BTreeSet;

use super::check::{Access, End, Model, Record};
use super::search::{Outcome, search_within};

/// How many operations are listed before and after the operation with the wrong result.
const NEIGHBOURS: usize = 12;
/// How many operations are listed for each category in [`select`], other than the neighbours.
const PER_REASON: usize = 4;
/// The step budget for one search when checking whether failed writes took effect. It is small, because every
/// shrinking attempt runs several searches.
const MAX_STEPS: usize = 20_000;

/// Returns one line for each operation that is relevant to the wrong result, and one line for each run of
/// omitted operations between them.
pub(super) fn lines<M: Model>(operations: &[Record<M>], wrong: usize) -> String {
    let culprit = &operations[wrong];
    let is_relevant = |record: &&Record<M>| {
        M::key(&record.op) == M::key(&culprit.op) && Some(record.start) < culprit.end.place()
    };
    let mut relevant: Vec<_> = operations.iter().filter(is_relevant).collect();

    let suspects = failed_writes_that_took_effect(&relevant, culprit.end.place().unwrap_or_default());
    let is_failed = |record: &Record<M>| matches!(record.end, End::NoEffect);
    relevant.retain(|record| !is_failed(record) || suspects.contains(&record.start));

    let wrong = relevant.partition_point(|record| record.start < culprit.start);
    let mut selected = select(&relevant, wrong);
    selected.extend((0..relevant.len()).filter(|index| is_failed(relevant[*index])));

    let mut lines = Vec::new();
    let mut previous = None;
    for index in selected {
        if let Some(gap @ 1..) = previous.replace(index).map(|previous| index - previous - 1) {
            lines.push(format!("\n    ({gap} more)"));
        }
        let mark = match relevant[index] {
            _ if index == wrong => '>',
            record if is_failed(record) => '!',
            _ => ' ',
        };
        lines.push(format!("\n  {mark} {}", relevant[index]));
    }

    if !suspects.is_empty() {
        lines.push(
            "\nThe result would be valid if each operation marked with ! took effect, although it was \
             recorded as failed. Should its error be ambiguous?"
                .to_owned(),
        );
    }
    lines.concat()
}

/// Returns the start positions of a few writes that were reported as failed, but that would explain all
/// results up to position `until` had they taken effect. The list is empty if none are found.
fn failed_writes_that_took_effect<M: Model>(records: &[&Record<M>], until: i64) -> Vec<i64> {
    let is_failed =
        |record: &&Record<M>| matches!(record.end, End::NoEffect) && record.access == Access::Write;
    let as_ambiguous =
        |record: &Record<M>| Record { op: record.op.clone(), end: End::Unknown, traced: None, ..*record };
    let failed: Vec<_> = records.iter().copied().filter(is_failed).map(as_ambiguous).collect();

    let is_explained_by = |suspects: &[&Record<M>]| {
        let mut history = [records, suspects].concat();
        history.sort_by_key(|record| record.start);
        let (outcome, _) = search_within(&history, until, MAX_STEPS);
        outcome == Outcome::Found
    };
    // The first wrong result usually follows its cause closely, so start with the latest writes, and double
    // their number each time.
    let mut suspects = Vec::new();
    loop {
        if suspects.len() == failed.len() {
            return Vec::new();
        }
        suspects = failed[failed.len().saturating_sub(2 * suspects.len() + 1)..].iter().collect();
        if is_explained_by(&suspects) {
            break;
        }
    }

    // Remove the unnecessary writes, in progressively smaller groups.
    let mut group = suspects.len();
    while group > 1 {
        group = group.div_ceil(2);
        let mut start = 0;
        while start < suspects.len() {
            let rest = [&suspects[..start], &suspects[suspects.len().min(start + group)..]].concat();
            if !rest.is_empty() && is_explained_by(&rest) {
                suspects = rest;
            } else {
                start += group;
            }
        }
    }
    suspects.iter().map(|record| record.start).collect()
}

/// Returns the indices of the operations to list: the wrong operation's neighbours, the writes that could
/// have produced its result, the latest ambiguous and acknowledged writes, and operations still running when
/// it started.
fn select<M: Model>(operations: &[&Record<M>], wrong: usize) -> BTreeSet<usize> {
    let culprit = operations[wrong];

    // Replay the operations in start order to find the writes, and the possible sources of the wrong result.
    let mut model = M::default();
    let mut writes = Vec::new();
    let mut sources = Vec::new();
    for index in (0..operations.len()).filter(|index| *index != wrong) {
        let before = model.clone();
        model.apply(&operations[index].op);
        if model != before {
            writes.push(index);
            if matches!(&culprit.end, End::Returned(_, seen) if model.clone().apply(&culprit.op) == *seen) {
                sources.push(index);
            }
        }
    }

    let (ambiguous, acknowledged) =
        writes.into_iter().partition(|index| operations[*index].end.place().is_none());
    let running = (0..wrong).filter(|index| operations[*index].end.place() > Some(culprit.start)).collect();
    let reasons: [Vec<usize>; 4] = [sources, ambiguous, acknowledged, running];
    let neighbours = wrong.saturating_sub(NEIGHBOURS)..operations.len().min(wrong + NEIGHBOURS);
    reasons
        .into_iter()
        .flat_map(|indices| indices.into_iter().rev().take(PER_REASON))
        .chain(neighbours)
        .collect()
}
