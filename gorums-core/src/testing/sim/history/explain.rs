//! Chooses the operations that a report of a wrong result lists.

use std::collections::BTreeSet;

use super::Entry;
use super::check::{End, Model, Record};

/// How many operations are listed on each side of the wrong one.
const NEIGHBOURS: usize = 12;
/// How many operations are listed for each other reason.
const PER_REASON: usize = 4;

/// One line for each operation that matters to the wrong one, and one for each gap between them.
pub(super) fn lines<M: Model>(operations: &[Entry<M>], wrong: usize) -> String {
    let culprit = &operations[wrong].record;
    let is_relevant = |entry: &&Entry<M>| {
        let Record { op, start, end, .. } = &entry.record;
        M::key(op) == M::key(&culprit.op)
            && Some(*start) < culprit.end.place()
            && !matches!(end, End::NoEffect)
    };
    let relevant: Vec<_> = operations.iter().filter(is_relevant).collect();
    let wrong = relevant.partition_point(|entry| entry.record.start < culprit.start);
    let mut lines = Vec::new();
    let mut previous = None;
    for index in select(&relevant, wrong) {
        if let Some(gap @ 1..) = previous.replace(index).map(|previous| index - previous - 1) {
            lines.push(format!("\n    ({gap} more)"));
        }
        lines.push(format!("\n  {} {}", if index == wrong { '>' } else { ' ' }, relevant[index]));
    }
    lines.concat()
}

fn select<M: Model>(operations: &[&Entry<M>], wrong: usize) -> BTreeSet<usize> {
    let record = |index: usize| &operations[index].record;
    let culprit = record(wrong);
    // Replaying the operations in the order of their starts shows which are writes, and where the wrong result may come from.
    let (mut model, mut writes, mut sources) = (M::default(), Vec::new(), Vec::new());
    for index in (0..operations.len()).filter(|index| *index != wrong) {
        let before = model.clone();
        model.apply(&record(index).op);
        if model != before {
            writes.push(index);
            if matches!(&culprit.end, End::Returned(_, seen) if model.clone().apply(&culprit.op) == *seen) {
                sources.push(index);
            }
        }
    }
    let (ambiguous, acknowledged) =
        writes.into_iter().partition(|index| record(*index).end.place().is_none());
    let running = (0..wrong).filter(|index| record(*index).end.place() > Some(culprit.start)).collect();
    let reasons: [Vec<usize>; 4] = [sources, ambiguous, acknowledged, running];
    let neighbours = wrong.saturating_sub(NEIGHBOURS)..operations.len().min(wrong + NEIGHBOURS);
    reasons
        .into_iter()
        .flat_map(|indices| indices.into_iter().rev().take(PER_REASON))
        .chain(neighbours)
        .collect()
}
